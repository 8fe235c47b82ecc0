// The data that the client shares with the app.

export type Channel = { channel_id: string; channel_type: number };

/** A message as in the history. Read its base64 fields with `payloadOf` and `streamTextOf`. */
export type Message = {
  message_idstr: string;
  message_seq: number;
  client_msg_no: string;
  from_uid: string;
  timestamp: number;
  expire: number;
  setting: number;
  payload: string;
  version?: string;
  updated_at_ms?: number;
  revoke?: number;
  revoker?: string;
  is_deleted?: number;
  is_pinned?: number;
  readed_count?: number;
  reactions?: { emoji: string; count: number; mine?: boolean }[];
  stream_data?: string;
  end?: number;
  /** 1 while an unfinished stream has had no event for ten minutes. */
  stalled?: number;
  event_meta?: { completed?: boolean; events?: { event_key: string; last_msg_event_seq?: number }[] };
};

/** The user's settings for a chat. `data` belongs to the app, and holds up to 1,024 bytes. */
export type Settings = { muted: boolean; pinned: boolean; data: string };

/** What the cache and a response of `/sync` both have. */
export type ChatFields = Channel & {
  state: 'listed' | 'hidden';
  /** Missing until the chat's first sync. */
  cursor?: string;
  change_counter?: number;
  last_msg_seq: number;
  offset_msg_seq: number;
  readed_to_msg_seq: number;
  unread: number;
  timestamp: number;
  /** Only for a group. */
  member_count?: number;
  /** Rises with every change of a group's members. */
  members_version?: number;
};

export type Chat = ChatFields & Settings & {
  /** Ascending, with every message from `first_seq` on. */
  messages: Message[];
  first_seq: number;
  /** Orders chats with the same `timestamp`, also after `evict`. */
  last_message_id: string;
};

export type ChatUpdate = ChatFields & Partial<Settings> & { reset?: boolean; messages?: Message[] };

/** A chat in a response of `/sync`. */
export type Update = (Channel & { state: 'gone' }) | (Channel & { state: 'unavailable' }) | ChatUpdate;

export type Outgoing = Channel & {
  client_msg_no: string;
  payload: object;
  timestamp: number;
  /** `sent`: stored by the server, but not yet in its chat. `failed`: rejected with the SENDACK code in `reason`. */
  state: 'sending' | 'sent' | 'failed';
  reason?: number;
  /** The storage has rejected the message, so a reload would lose it. It is still sent. */
  unsaved?: boolean;
};

/** A pushed message. */
export type Recv = {
  channelId: string;
  channelType: number;
  messageId: string;
  messageSeq: number;
  clientMsgNo?: string;
  fromUid?: string;
  timestamp: number;
  expire?: number;
  payload: string;
  header?: { syncOnce?: boolean; noPersist?: boolean };
  setting?: { receipt?: boolean; stream?: boolean };
};

export type Member = { uid: string; online: boolean };

export type MemberPage = { total: number; members: Member[]; more: boolean };

/** `last_seen` is in Unix seconds. It is missing while the user is online, or if it is unknown. */
export type Presence = { uid: string; online: boolean; last_seen?: number };

export type Saved = { chats: Chat[]; outbox: Outgoing[] };

export type Status = 'connecting' | 'online' | 'offline' | 'closed';
