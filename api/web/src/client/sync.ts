// Jindou's sync client: keeps a user's chats up to date, reconnects, and sends each message once.
// It has no dependencies. Manual: docs/develop/reconnection.md.
// SPDX-License-Identifier: Apache-2.0

export type { Channel, Chat, Member, MemberPage, Message, Outgoing, Presence, Recv, Saved, Settings, Status, Update } from './types';
export type { Options } from './options';
export { channelOf, keyOf } from './channels';
export { encodePayload, payloadOf, randomId, streamTextOf } from './encoding';
export { hasOlder, isExpired } from './messages';
export { RequestError } from './http';
export { SyncClient } from './client';
export type { ClientStorage } from './storage';
export { browserStorage } from './browser_storage';
