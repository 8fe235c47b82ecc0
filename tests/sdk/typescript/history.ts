// Reads history through the client API, with types generated from docs/reference/openapi-client.json.
// The user "ann" is a member of the group "team", which has two messages from "bob".

import assert from 'node:assert/strict'
import createClient from 'openapi-fetch'
import type { paths } from './api.js'

const client = createClient<paths>({
  baseUrl: process.env.JINDOU_CLIENT_API,
  headers: { Authorization: 'Bearer ann-token', 'X-WK-Uid': encodeURIComponent('ann'), 'X-WK-Device-Flag': '1' },
})

const { data: page, error } = await client.POST('/channel/messagesync', {
  body: { channel_id: 'team', channel_type: 2, limit: 20 },
})
if (error) throw new Error(error.code)
const history: [number, string, string][] = page.messages.map((message) => [
  message.message_seq,
  message.from_uid,
  Buffer.from(message.payload ?? '', 'base64').toString(),
])
assert.deepEqual(history, [
  [1, 'bob', 'first'],
  [2, 'bob', 'second'],
])

const denied = await client.POST('/channel/messagesync', { body: { channel_id: 'board', channel_type: 2 } })
assert.ok(denied.error)
const code: string = denied.error.code
assert.equal(code, 'forbidden')

// Never called. It fails to compile if the generated types accept one of these mistakes.
export async function mistakes(): Promise<void> {
  // @ts-expect-error The route exists only on the API port.
  await client.POST('/message/send', {})
  // @ts-expect-error channel_type is required.
  await client.POST('/channel/messagesync', { body: { channel_id: 'team' } })
  // @ts-expect-error The seq is a number.
  page?.messages[0].message_seq.toUpperCase()
  // @ts-expect-error Messages have no such field.
  page?.messages[0].sender
}
