// Cached messages.

import type { Chat, Message, Recv } from './types';

/** Bits of a message's `setting`. */
export const STREAM_BIT = 0x02;
const RECEIPT_BIT = 0x80;
/** Messages in a page of history, a reset or a stored chat. */
export const PAGE_SIZE = 30;

export const isExpired = ({ timestamp, expire }: Message): boolean => expire > 0 && timestamp + expire <= Date.now() / 1000;

export const hasOlder = (chat: Chat): boolean => chat.first_seq > chat.offset_msg_seq + 1;

/** iOS 15.0 has no `at`. */
export const lastOf = (messages: Message[]): Message | undefined => messages[messages.length - 1];

/** The index of the newest match, or -1. iOS 15.0 has no `findLastIndex`. */
export function newestIndex(messages: Message[], matches: (message: Message) => boolean): number {
  let index = messages.length - 1;
  while (index >= 0 && !matches(messages[index]!)) index -= 1;
  return index;
}

/** The fields of a chat that has only its newest messages. */
export function newestOf({ messages, first_seq }: Chat, count: number): Pick<Chat, 'messages' | 'first_seq'> {
  const start = Math.max(messages.length - count, 0);
  const lastDropped = messages[start - 1];
  return { messages: messages.slice(start), first_seq: lastDropped ? lastDropped.message_seq + 1 : first_seq };
}

export function messageOfRecv({ messageId, messageSeq, clientMsgNo = '', fromUid = '', timestamp, expire = 0, setting, payload }: Recv): Message {
  return {
    message_idstr: messageId,
    message_seq: messageSeq,
    client_msg_no: clientMsgNo,
    from_uid: fromUid,
    timestamp,
    expire,
    setting: (setting?.receipt ? RECEIPT_BIT : 0) | (setting?.stream ? STREAM_BIT : 0),
    payload,
  };
}
