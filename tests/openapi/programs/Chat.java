// Uses the generated Java clients. Run by ../clients.py, with assertions enabled.

import backend.ApiClient;
import backend.api.*;
import backend.model.*;
import client.api.DefaultApi;
import client.auth.ApiKeyAuth;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;

public class Chat {
    static final String UID = "java-user", GROUP = "java-group";

    public static void main(String[] args) throws Exception {
        useClientApi(useBackendApi());
        for (String line : Files.readAllLines(Path.of("../samples.tsv"))) {
            String[] sample = line.split("\t");
            Class.forName("backend.model." + sample[0]).getMethod("fromJson", String.class).invoke(null, sample[1]);
        }
    }

    static long useBackendApi() throws Exception {
        var api = new ApiClient().setBasePath(System.getenv("JINDOU_API"));
        api.setApiKey(System.getenv("JINDOU_TOKEN"));
        var users = new UsersApi(api);
        users.setToken(new SetTokenRequest().uid(UID).token("t0k3n").deviceFlag(1));
        assert users.getOnlineStatus(List.of(UID)).isEmpty();
        new ChannelsApi(api).createChannel(new CreateChannelRequest().channelId(GROUP).channelType(2).addSubscribersItem(UID));

        var messages = new MessagesApi(api);
        var send = new SendMessageRequest().fromUid(UID).channelId(GROUP).channelType(2).payload("hello".getBytes());
        var sent = messages.sendMessage(send).getData();
        long id = sent.getMessageId();
        assert id > 1L << 53 && sent.getMessageIdstr().equals(Long.toString(id));
        var find = new FindMessageRequest().channelId(GROUP).channelType(2);
        assert new String(messages.findMessage(find.messageId(new IntegerOrString(id))).getPayload()).equals("hello");
        assert messages.findMessage(find.messageId(new IntegerOrString(sent.getMessageIdstr()))).getMessageId() == id;
        assert messages.findMessage(find.messageId(new IntegerOrString(id + 1))).getStatus() == 404;

        var conversations = new ConversationsApi(api);
        var list = new SyncConversationsRequest().uid(UID).msgCount(1L);
        long version = conversations.syncConversations(list).get(0).getVersion();
        assert version > 1L << 53;
        conversations.syncConversations(list.version(version));
        return id;
    }

    static void useClientApi(long id) throws Exception {
        var api = new client.ApiClient().setBasePath(System.getenv("JINDOU_CLIENT_API"));
        api.setBearerToken("t0k3n");
        ((ApiKeyAuth) api.getAuthentication("uid")).setApiKey(UID);
        ((ApiKeyAuth) api.getAuthentication("deviceFlag")).setApiKey("1");
        var app = new DefaultApi(api);
        var reaction = new client.model.SetReactionRequest().channelId(GROUP).channelType(2).emoji("👍");
        app.setReaction(reaction.messageId(new client.model.IntegerOrString(id)));
        var message = app.syncChats(new client.model.SyncChatsRequest()).getChats().get(0).getMessages().get(0);
        assert message.getMessageId() == id && message.getReactions().get(0).getEmoji().equals("👍");
        try {
            app.setReaction(reaction.channelId("g1"));
            assert false : "an outsider reacted";
        } catch (client.ApiException error) {
            assert client.model.ErrorBody.fromJson(error.getResponseBody()).getCode().equals("forbidden");
        }
    }
}
