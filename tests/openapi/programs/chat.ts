// Uses the generated TypeScript clients. Type-checked and run by ../clients.py.

import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import * as backend from './backend/index.js'
import * as client from './client/index.js'

const uid = 'ts-user'
const group = { channelId: 'ts-group', channelType: 2 }
const payload = btoa('hello')

const config = new backend.Configuration({ basePath: process.env.JINDOU_API, apiKey: process.env.JINDOU_TOKEN })
const users = new backend.UsersApi(config)
await users.setToken({ setTokenRequest: { uid, token: 't0k3n', deviceFlag: 1 } })
assert.deepEqual(await users.getOnlineStatus({ requestBody: [uid] }), [])
await new backend.ChannelsApi(config).createChannel({ createChannelRequest: { ...group, subscribers: [uid] } })

const messages = new backend.MessagesApi(config)
const { data: sent } = await messages.sendMessage({ sendMessageRequest: { ...group, fromUid: uid, payload } })
assert.ok(sent && !Number.isSafeInteger(sent.messageId))
const id = sent.messageIdstr
const find = (messageId: string) => messages.findMessage({ findMessageRequest: { ...group, messageId } })
assert.equal((await find(id)).payload, payload)
assert.equal((await find(String(BigInt(id) + 1n))).status, 404)

const apiKey = (header: string) => (header === 'X-WK-Uid' ? uid : '1')
const app = new client.DefaultApi(new client.Configuration({ basePath: process.env.JINDOU_CLIENT_API, accessToken: 't0k3n', apiKey }))
const reaction = { ...group, messageId: id, emoji: '👍' }
await app.setReaction({ setReactionRequest: reaction })
const message = (await app.syncChats({ syncChatsRequest: {} })).chats[0].messages?.[0]
assert.deepEqual([message?.messageIdstr, message?.reactions?.[0].emoji], [id, '👍'])
const denied: unknown = await app.setReaction({ setReactionRequest: { ...reaction, channelId: 'g1' } }).catch((error) => error)
assert.ok(denied instanceof client.ResponseError)
assert.equal(client.ErrorBodyFromJSON(await denied.response.json()).code, 'forbidden')

for (const line of readFileSync('../samples.tsv', 'utf8').split('\n')) {
  const [model, body] = line.split('\t')
  const decoded: unknown = Reflect.get(backend, `${model}FromJSON`)(JSON.parse(body))
  assert.ok(Reflect.get(backend, `instanceOf${model}`)(decoded), line)
}
