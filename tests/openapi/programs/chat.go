// Uses the generated Go clients. Run by ../clients.py, which also writes the table `models`.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"strings"

	"chat/backend"
	"chat/client"
)

const uid, group, payload = "go-user", "go-group", "aGVsbG8="

func check(ok bool, found ...any) {
	if !ok {
		panic(fmt.Sprintln(found...))
	}
}

func must[T any](value T, _ *http.Response, err error) T {
	check(err == nil, err)
	return value
}

func ptr[T any](value T) *T { return &value }

func main() {
	useClientAPI(useBackendAPI())
	samples, err := os.ReadFile("../samples.tsv")
	check(err == nil, err)
	for _, line := range strings.Split(string(samples), "\n") {
		model, body, _ := strings.Cut(line, "\t")
		err := json.Unmarshal([]byte(body), models[model])
		check(err == nil, err, line)
	}
}

func useBackendAPI() int64 {
	config := backend.NewConfiguration()
	config.Servers[0].URL = os.Getenv("JINDOU_API")
	api := backend.NewAPIClient(config)
	keys := map[string]backend.APIKey{"managerToken": {Key: os.Getenv("JINDOU_TOKEN")}}
	ctx := context.WithValue(context.Background(), backend.ContextAPIKeys, keys)
	token := backend.SetTokenRequest{Uid: ptr(uid), Token: ptr("t0k3n"), DeviceFlag: ptr[int32](1)}
	must(api.UsersAPI.SetToken(ctx).SetTokenRequest(token).Execute())
	online := must(api.UsersAPI.GetOnlineStatus(ctx).RequestBody([]string{uid}).Execute())
	check(len(online) == 0, online)
	channel := backend.CreateChannelRequest{ChannelId: ptr(group), ChannelType: ptr[int32](2), Subscribers: []string{uid}}
	must(api.ChannelsAPI.CreateChannel(ctx).CreateChannelRequest(channel).Execute())

	send := backend.SendMessageRequest{FromUid: ptr(uid), ChannelId: ptr(group), ChannelType: ptr[int32](2), Payload: payload}
	sent := must(api.MessagesAPI.SendMessage(ctx).SendMessageRequest(send).Execute()).GetData()
	id := sent.MessageId
	check(id > 1<<53 && sent.MessageIdstr == fmt.Sprint(id), sent)
	find := func(id backend.IntegerOrString) *backend.MessageOrStatus {
		request := backend.FindMessageRequest{ChannelId: group, ChannelType: 2, MessageId: &id}
		return must(api.MessagesAPI.FindMessage(ctx).FindMessageRequest(request).Execute())
	}
	check(find(backend.IntegerOrString{Int64: &id}).GetPayload() == payload, "not found by number")
	check(find(backend.IntegerOrString{String: &sent.MessageIdstr}).GetMessageId() == id, "not found by string")
	check(find(backend.IntegerOrString{Int64: ptr(id + 1)}).GetStatus() == 404, "found by another ID")
	return id
}

func useClientAPI(id int64) {
	config := client.NewConfiguration()
	config.Servers[0].URL = os.Getenv("JINDOU_CLIENT_API")
	app := client.NewAPIClient(config).DefaultAPI
	ctx := context.WithValue(context.Background(), client.ContextAccessToken, "t0k3n")
	ctx = context.WithValue(ctx, client.ContextAPIKeys, map[string]client.APIKey{"uid": {Key: uid}, "deviceFlag": {Key: "1"}})
	reaction := client.SetReactionRequest{ChannelId: group, ChannelType: 2, MessageId: client.IntegerOrString{Int64: &id}}
	reaction.SetEmoji("👍")
	must(app.SetReaction(ctx).SetReactionRequest(reaction).Execute())
	message := must(app.SyncChats(ctx).SyncChatsRequest(client.SyncChatsRequest{}).Execute()).Chats[0].Messages[0]
	check(message.MessageId == id && message.Reactions[0].Emoji == "👍", message)
	reaction.ChannelId = "g1"
	_, _, err := app.SetReaction(ctx).SetReactionRequest(reaction).Execute()
	check(err.(*client.GenericOpenAPIError).Model().(client.ErrorBody).Code == "forbidden", err)
}
