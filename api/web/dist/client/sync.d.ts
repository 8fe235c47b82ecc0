export type Channel = {
    channel_id: string;
    channel_type: number;
};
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
    reactions?: {
        emoji: string;
        count: number;
        mine?: boolean;
    }[];
    stream_data?: string;
    end?: number;
    /** 1 while an unfinished stream has had no event for ten minutes. */
    stalled?: number;
    event_meta?: {
        completed?: boolean;
        events?: {
            event_key: string;
            last_msg_event_seq?: number;
        }[];
    };
};
/** The user's settings for a chat. `data` belongs to the app, and holds up to 1,024 bytes. */
export type Settings = {
    muted: boolean;
    pinned: boolean;
    data: string;
};
/** What the cache and a response of `/sync` both have. */
type ChatFields = Channel & {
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
type ChatUpdate = ChatFields & Partial<Settings> & {
    reset?: boolean;
    messages?: Message[];
};
/** A chat in a response of `/sync`. */
export type Update = (Channel & {
    state: 'gone';
}) | (Channel & {
    state: 'unavailable';
}) | ChatUpdate;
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
    header?: {
        syncOnce?: boolean;
        noPersist?: boolean;
    };
    setting?: {
        receipt?: boolean;
        stream?: boolean;
    };
};
export type Member = {
    uid: string;
    online: boolean;
};
export type MemberPage = {
    total: number;
    members: Member[];
    more: boolean;
};
/** `last_seen` is in Unix seconds. It is missing while the user is online, or if it is unknown. */
export type Presence = {
    uid: string;
    online: boolean;
    last_seen?: number;
};
export type Saved = {
    chats: Chat[];
    outbox: Outgoing[];
};
export type Status = 'connecting' | 'online' | 'offline' | 'closed';
/** Strings that survive a restart. React Native's `AsyncStorage` has these methods. */
export type ClientStorage = {
    getAllKeys(): Promise<readonly string[]>;
    getItem(key: string): Promise<string | null>;
    /** Must reject if it did not store the value. */
    setItem(key: string, value: string): Promise<void>;
    removeItem(key: string): Promise<void>;
    /** Reports the keys that other tabs change, until the returned function is called. */
    subscribe?(listener: (key: string) => void): () => void;
};
export type Options = {
    uid: string;
    /**
     * A token, or a function that is called at the start and after each rejection. If it throws or takes 15 s, it is called
     * again later. If it returns no token, the client stops.
     */
    token: string | (() => Promise<string | undefined>);
    deviceFlag: number;
    deviceId?: string | undefined;
    /** The WebSocket URL, or a function that is called before each attempt to connect. */
    ws: string | (() => Promise<string>);
    /** The client API's URL, or a function that forwards a request through your backend. */
    api: string | ((path: string, body: object, signal: AbortSignal) => Promise<Response>);
    /** Keeps the outbox and the chats across restarts: `browserStorage()`, or React Native's `AsyncStorage`. */
    storage?: ClientStorage | undefined;
    /** An earlier result of `save` for the same user. */
    saved?: Saved | undefined;
    /** Whether sent messages request read receipts. */
    receipts?: boolean | undefined;
    /** `status`, `error`, `chats`, `outbox` or `typing` may have changed. */
    onChange(): void;
    /** The client has stopped, with a reason code: 2 for an invalid token, 12 if kicked, 19 if banned. */
    onEnd(reason: number): void;
    /** Every pushed message, possibly twice. Commands, transient messages and those of unreadable channels arrive only here. */
    onMessage?(message: Recv): void;
    /** For apps that keep messages outside the cache, such as search results. */
    onUpdate?(update: Update): void;
    /** A group's members may have changed, even if their count has not. */
    onMembers?(group: Channel): void;
};
export declare const keyOf: (channel: Channel) => string;
export declare const channelOf: ({ channel_id, channel_type }: Channel) => Channel;
/** 128 random bits. They need not be secret, so React Native can do without `crypto`. */
export declare function randomId(): string;
export declare const encodePayload: (payload: object) => string;
/** The payload's fields, or none if it is not JSON. A sender can put anything in them. */
export declare function payloadOf(message: {
    payload: string;
}): Record<string, unknown>;
export declare const streamTextOf: (message: Message) => string;
export declare const isExpired: ({ timestamp, expire }: Message) => boolean;
export declare const hasOlder: (chat: Chat) => boolean;
/** A failed request. `status` is 0 if there was no response, and `reason` is the SENDACK code of `send_rejected`. */
export declare class RequestError extends Error {
    readonly status: number;
    readonly code: string;
    readonly reason: number;
    constructor(status: number, code: string, message?: string, reason?: number);
    get isTemporary(): boolean;
}
export declare class SyncClient {
    private readonly parts;
    private readonly storedChats;
    private readonly syncer;
    private readonly pushes;
    private readonly changes;
    private readonly streams;
    private readonly typists;
    private readonly sender;
    private readonly unsubscribe;
    constructor(options: Options);
    get status(): Status;
    /** Why the chats may be outdated. The client keeps trying. */
    get error(): unknown;
    /** For `expected_content_epoch` in an edit. */
    get epoch(): string;
    /** All cached chats, by `keyOf`. */
    get chats(): Map<string, Chat>;
    /** The messages that are not yet in their chats. */
    get outbox(): Outgoing[];
    set outbox(items: Outgoing[]);
    /** The conversation list: pinned chats first, then newest first. */
    list(): Chat[];
    /** The unread messages of the listed chats that are not muted. */
    badge(): number;
    /** Syncs one chat, listed or not, or all. Resolves after one attempt; a failed one sets `error` and is retried. */
    sync(channel?: Channel): Promise<void>;
    /** Adds a page of older messages to a chat, if it `hasOlder`. */
    loadOlder(chat: Chat): Promise<void>;
    /** Frees all but a chat's newest messages. `loadOlder` brings them back. */
    evict(chat: Chat, keep: number): Promise<void>;
    /** Runs a read between syncs. A sync that overtook a page would move the cursor past changes that the page lacks. */
    inOrder<T>(read: () => Promise<T>): Promise<T>;
    /** Queues a copy of the payload. It stays in `outbox` until it is in its chat. Each chat's messages are sent in order. */
    send(channel: Channel, payload: object): Outgoing;
    /** Queues a failed message again. */
    retry(item: Outgoing): void;
    /** Deletes a failed message. The server may already have any other. */
    discard(item: Outgoing): void;
    /** Changes the given settings on all of the user's devices, and then syncs the chat. */
    setSettings(channel: Channel, settings: Partial<Settings>): Promise<void>;
    /** A page of a group's members, sorted by uid. */
    members(group: Channel, page?: {
        after?: string | undefined;
        limit?: number | undefined;
    }): Promise<MemberPage>;
    /** Whether up to 100 users are online. It omits those who have not written to this user directly, or have blocked them. */
    presence(uids: string[]): Promise<Presence[]>;
    /** Call it on every keystroke. It notifies the chat at most once in 3 seconds, and never fails. */
    sendTyping(channel: Channel): void;
    /** The other users who are typing in a chat. */
    typing(channel: Channel): string[];
    /** Calls a route of the client API. All are idempotent, so temporary failures are retried a few times. */
    post<T>(path: string, body: object): Promise<T>;
    /** The state as JSON, for `Options.saved`. */
    save(): Saved;
    /** Drops the connection and opens another, for example after a network change. */
    reconnect(): void;
    close(): void;
    /** Closes the client, and deletes the user's chats and unsent messages from the storage. */
    logOut(): Promise<void>;
    /** Stored messages go first, but a broken storage must not keep the client offline. */
    private start;
    private onStatus;
    private onRecv;
    private onEvent;
    private end;
}
/**
 * Keeps queued messages in `localStorage`, because only its writes finish before a reload. Those that do not fit, and the chats,
 * go to IndexedDB. Clients with the same `name` and user share their outbox.
 */
export declare function browserStorage(name?: string): ClientStorage;
export {};
