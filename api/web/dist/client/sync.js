// Jindou's sync client: keeps a user's chats up to date, reconnects, and sends each message once.
// It has no dependencies. Manual: docs/develop/reconnection.md.
// SPDX-License-Identifier: Apache-2.0
const OUTBOX_PREFIX = 'jindou-outbox/';
const CHAT_PREFIX = 'jindou-chat/';
/** One user's records of one kind. Each has its own key, so that tabs never overwrite each other's. */
class Records {
    constructor(storage, kind, uid) {
        /** The last unfinished write of each key. */
        this.writes = new Map();
        this.writeCount = 0;
        this.isErased = false;
        this.storage = storage;
        this.prefix = `${kind}${encodeURIComponent(uid)}/`;
    }
    /** Reads all records, and repeats that until no write of this client has interfered. */
    async read(use) {
        for (;;) {
            const writeCount = this.writeCount;
            await Promise.all(this.writes.values());
            const texts = await Promise.all((await this.keys()).map((key) => this.storage.getItem(key)));
            if (writeCount === this.writeCount)
                return use(texts.flatMap((text) => this.parse(text)));
        }
    }
    /** Resolves to whether the record was stored. */
    set(id, record) {
        return this.isErased ? Promise.resolve(false) : this.write(this.prefix + id, (key) => this.storage.setItem(key, JSON.stringify(record)));
    }
    remove(id) {
        void this.write(this.prefix + id, (key) => this.storage.removeItem(key));
    }
    /** Removes all records, and stores no more. */
    async erase() {
        this.isErased = true;
        await Promise.all(this.writes.values());
        await Promise.all((await this.keys()).map((key) => this.storage.removeItem(key)));
    }
    subscribe(listener) {
        return this.storage.subscribe?.((key) => key.startsWith(this.prefix) && listener());
    }
    async keys() {
        return (await this.storage.getAllKeys()).filter((key) => key.startsWith(this.prefix));
    }
    /** A corrupt record must not hide the others. */
    parse(text) {
        try {
            const record = JSON.parse(text ?? 'null');
            return record ? [record] : [];
        }
        catch {
            return [];
        }
    }
    /** Starts at once, because the page may be about to unload, unless the key has an unfinished write. */
    write(key, change) {
        const attempt = async () => {
            try {
                await change(key);
                return true;
            }
            catch {
                return false;
            }
        };
        const write = this.writes.get(key)?.then(attempt) ?? attempt();
        this.writeCount += 1;
        this.writes.set(key, write);
        void write.then(() => this.writes.get(key) === write && this.writes.delete(key));
        return write;
    }
}
// The names of chats. `/sync`, pushes and SEND each have their own.
const PERSON = 1;
const GROUP = 2;
const AGENT = 11;
const SYSTEM_UID = '____system';
/** The longest string of the binary protocol. A much longer ID would exceed the size of a request. */
const ID_LENGTH_MAX = 32_767;
export const keyOf = (channel) => `${channel.channel_type}/${channel.channel_id}`;
export const channelOf = ({ channel_id, channel_type }) => ({ channel_id, channel_type });
/** One invalid channel would fail a whole sync. */
function isValidChannel({ channel_id: id, channel_type: type }) {
    const isValidId = typeof id === 'string' && id.length <= ID_LENGTH_MAX && /\P{White_Space}/u.test(id) && !/\p{Surrogate}/u.test(id);
    return isValidId && Number.isInteger(type) && type >= 1 && type <= 255;
}
/** The chat of a RECV or stream event, which omits an agent chat's sender, and the system account. */
function chatOfPush({ channel_id: id, channel_type }, sender = '') {
    if (channel_type === PERSON)
        return { channel_id: id || SYSTEM_UID, channel_type };
    return { channel_id: channel_type === AGENT ? `${sender || SYSTEM_UID}@${id}` : id, channel_type };
}
const chatOfRecv = ({ channelId = '', channelType, fromUid }) => chatOfPush({ channel_id: channelId, channel_type: channelType }, fromUid);
/** SEND names an agent chat by the other party: for Ann, `ann@bot` and `bot@ann` are both `bot`. */
function sendAddress({ channel_id: id, channel_type }, uid) {
    const parties = channel_type === AGENT ? id.split('@') : [];
    return (parties.length === 2 && parties[1 - parties.indexOf(uid)]) || id;
}
/** The chat that will hold what the user sends to a channel. */
function chatOfSend(channel, uid) {
    if (channel.channel_type !== AGENT || !isValidChannel(channel))
        return channelOf(channel);
    return { channel_id: `${uid}@${sendAddress(channel, uid)}`, channel_type: AGENT };
}
// Payloads and IDs. "Bytes" are strings with one character per byte, as `atob` returns them.
const toHex = (byte) => byte.toString(16).padStart(2, '0');
const toBytes = (text) => Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join('');
function fromBytes(bytes) {
    if (typeof TextDecoder !== 'undefined')
        return new TextDecoder().decode(new Uint8Array(bytes.length).map((_, at) => bytes.charCodeAt(at)));
    // React Native has no `TextDecoder`.
    return bytes.replace(/[\x80-\xff]+/g, (run) => {
        try {
            return decodeURIComponent(Array.from(run, (byte) => `%${toHex(byte.charCodeAt(0))}`).join(''));
        }
        catch {
            return '\ufffd';
        }
    });
}
/** 128 random bits. They need not be secret, so React Native can do without `crypto`. */
export function randomId() {
    const bytes = new Uint8Array(16);
    const random = typeof crypto === 'undefined' ? bytes.map(() => Math.random() * 256) : crypto.getRandomValues(bytes);
    return Array.from(random, toHex).join('');
}
export const encodePayload = (payload) => btoa(toBytes(JSON.stringify(payload)));
/** The fields of a JSON text, or none if it is invalid. */
function fieldsOf(json) {
    try {
        return Object(JSON.parse(json));
    }
    catch {
        return {};
    }
}
/** The payload's fields, or none if it is not JSON. A sender can put anything in them. */
export function payloadOf(message) {
    try {
        return fieldsOf(fromBytes(atob(message.payload)));
    }
    catch {
        return {};
    }
}
export const streamTextOf = (message) => fromBytes(atob(message.stream_data ?? ''));
// Cached messages.
/** Bits of a message's `setting`. */
const STREAM_BIT = 0x02;
const RECEIPT_BIT = 0x80;
/** Messages in a page of history, a reset or a stored chat. */
const PAGE_SIZE = 30;
export const isExpired = ({ timestamp, expire }) => expire > 0 && timestamp + expire <= Date.now() / 1000;
export const hasOlder = (chat) => chat.first_seq > chat.offset_msg_seq + 1;
/** iOS 15.0 has no `at`. */
const lastOf = (messages) => messages[messages.length - 1];
/** The index of the newest match, or -1. iOS 15.0 has no `findLastIndex`. */
function newestIndex(messages, matches) {
    let index = messages.length - 1;
    while (index >= 0 && !matches(messages[index]))
        index -= 1;
    return index;
}
/** The fields of a chat that has only its newest messages. */
function newestOf({ messages, first_seq }, count) {
    const start = Math.max(messages.length - count, 0);
    const lastDropped = messages[start - 1];
    return { messages: messages.slice(start), first_seq: lastDropped ? lastDropped.message_seq + 1 : first_seq };
}
function messageOfRecv({ messageId, messageSeq, clientMsgNo = '', fromUid = '', timestamp, expire = 0, setting, payload }) {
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
// Delays, timeouts and timers.
const TIMEOUT_MS = 15_000;
const sleep = (ms) => new Promise((wake) => setTimeout(wake, ms));
const backoff = (failures) => Math.min(250 * 2 ** failures, 5000) * (1 + Math.random());
/** Rejects if `work` throws or takes too long. iOS 15 and React Native have no `AbortSignal.timeout`. */
async function withTimeout(work) {
    const controller = new AbortController();
    let timer;
    const timeout = new Promise((_, reject) => {
        timer = setTimeout(() => {
            reject(new Error('timed out'));
            controller.abort();
        }, TIMEOUT_MS);
    });
    try {
        return await Promise.race([work(controller.signal), timeout]);
    }
    finally {
        clearTimeout(timer);
    }
}
/** Named timers, which all stop with the client. */
class Timers {
    constructor() {
        this.pending = new Map();
        this.isStopped = false;
    }
    has(name) {
        return this.pending.has(name);
    }
    /** Replaces any timer of that name. */
    set(name, ms, action = () => { }) {
        this.clear(name);
        if (this.isStopped)
            return;
        const fire = () => {
            this.pending.delete(name);
            action();
        };
        this.pending.set(name, setTimeout(fire, ms));
    }
    repeat(name, ms, action) {
        this.set(name, ms, () => {
            this.repeat(name, ms, action);
            action();
        });
    }
    clear(name) {
        clearTimeout(this.pending.get(name));
        this.pending.delete(name);
    }
    stop() {
        this.isStopped = true;
        this.pending.forEach((timer) => clearTimeout(timer));
        this.pending.clear();
    }
}
// The user's token, and its renewal.
/** Another tab's login can replace a new token before its first use, so one rejection is not final. */
const RENEWALS_MAX = 3;
class Credentials {
    /** `onInvalid`: there will be no valid token. */
    constructor(source, onInvalid) {
        /** Since a token was last accepted. */
        this.rejections = 0;
        this.source = source;
        this.onInvalid = onInvalid;
    }
    /** Resolves to nothing if the app cannot supply a token now. Concurrent callers share one renewal. */
    async get() {
        if (typeof this.source !== 'function')
            return this.source;
        if (this.token)
            return this.token;
        this.renewal ??= this.renew(this.source).finally(() => (this.renewal = undefined));
        return this.renewal;
    }
    accepted() {
        this.rejections = 0;
    }
    rejected(token) {
        if (typeof this.source !== 'function')
            return this.onInvalid();
        if (token !== this.token)
            return;
        this.token = undefined;
        this.rejections += 1;
        if (this.rejections > RENEWALS_MAX)
            this.onInvalid();
    }
    async renew(source) {
        try {
            this.token = await withTimeout(() => source());
        }
        catch {
            return undefined;
        }
        if (!this.token)
            this.onInvalid();
        return this.token || undefined;
    }
}
// Requests to the client API.
const HTTP_RETRIES = 3;
/** A failed request. `status` is 0 if there was no response, and `reason` is the SENDACK code of `send_rejected`. */
export class RequestError extends Error {
    constructor(status, code, message = code, reason = 0) {
        super(message);
        this.status = status;
        this.code = code;
        this.reason = reason;
    }
    get isTemporary() {
        return this.status >= 500 || this.code === 'unavailable' || this.code === 'rate_limited';
    }
}
/** Whether a later attempt may succeed, possibly with a new token. */
const isRetryable = (error) => error instanceof RequestError && (error.isTemporary || error.status === 401);
class Http {
    constructor(options, credentials) {
        /** The content epoch of the last response. */
        this.epoch = '0';
        this.isClosed = false;
        this.options = options;
        this.credentials = credentials;
    }
    /** Ends the retries. */
    close() {
        this.isClosed = true;
    }
    async post(path, body, retries = HTTP_RETRIES) {
        // The app may change its object before a retry.
        const text = JSON.stringify(body);
        for (let failures = 0;; failures += 1) {
            const { response, json } = await this.attempt(path, text);
            if (response?.ok && json) {
                this.epoch = response.headers.get('X-WK-Content-Epoch') ?? this.epoch;
                return json;
            }
            const error = new RequestError(response?.status ?? 0, json ? (json.code ?? 'invalid_request') : 'unavailable', json?.msg, json?.reason);
            if (!isRetryable(error) || failures === retries || this.isClosed)
                throw error;
            await sleep(1000 * (Number(response?.headers.get('Retry-After')) || 0) + backoff(failures));
        }
    }
    async attempt(path, body) {
        const token = await this.credentials.get();
        if (token === undefined)
            return {};
        const reply = await withTimeout(async (signal) => {
            const response = await this.request(path, body, token, signal);
            return { response, json: await response.json().catch(() => undefined) };
        }).catch(() => ({}));
        if (reply.response?.ok)
            this.credentials.accepted();
        if (reply.response?.status === 401)
            this.credentials.rejected(token);
        return reply;
    }
    request(path, body, token, signal) {
        const { api, uid, deviceFlag } = this.options;
        if (typeof api === 'function')
            return api(path, JSON.parse(body), signal);
        const headers = { Authorization: `Bearer ${toBytes(token)}`, 'X-WK-Uid': encodeURIComponent(uid), 'X-WK-Device-Flag': `${deviceFlag}` };
        return fetch(api.replace(/\/$/, '') + path, { method: 'POST', headers, body, signal });
    }
}
// The cached chats.
/** `/sync` accepts 10,000 chats, including the listed ones. */
const HIDDEN_MAX = 1000;
const emptyChat = (channel) => ({
    ...channelOf(channel),
    state: 'hidden',
    messages: [],
    first_seq: 0,
    last_msg_seq: 0,
    last_message_id: '0',
    offset_msg_seq: 0,
    readed_to_msg_seq: 0,
    unread: 0,
    timestamp: 0,
    muted: false,
    pinned: false,
    data: '',
});
/** Message IDs are decimal, and too large for a number. */
const compareIds = (a, b) => a.length - b.length || Number(a > b) - Number(a < b);
const compareChats = (a, b) => Number(b.pinned) - Number(a.pinned) || b.timestamp - a.timestamp || compareIds(b.last_message_id, a.last_message_id) || compareIds(keyOf(a), keyOf(b));
function noteLastMessage(chat) {
    const last = lastOf(chat.messages);
    if (last?.message_seq === chat.last_msg_seq)
        chat.last_message_id = last.message_idstr;
}
class ChatCache {
    constructor(changed) {
        /** By `keyOf`. */
        this.chats = new Map();
        this.changed = changed;
    }
    get(channel) {
        return this.chats.get(keyOf(channel));
    }
    all() {
        return [...this.chats.values()];
    }
    listed() {
        return this.all().filter((chat) => chat.state === 'listed').sort(compareChats);
    }
    ensure(channel) {
        const chat = this.get(channel) ?? emptyChat(channel);
        this.chats.set(keyOf(chat), chat);
        return chat;
    }
    /** Adds a chat of an earlier client, unless it has been synced since. */
    restore(saved) {
        const chat = this.ensure(saved);
        if (!chat.cursor)
            noteLastMessage(Object.assign(chat, saved));
    }
    drop(channel) {
        if (this.chats.delete(keyOf(channel)))
            this.changed(channel);
    }
    dropOldestHidden() {
        const hidden = this.all().filter((chat) => chat.state === 'hidden');
        for (const chat of hidden.slice(0, -HIDDEN_MAX))
            this.drop(chat);
    }
    /** Applies a response of `/sync`, which omits these fields if they have their defaults. */
    update({ reset, messages = [], muted = false, pinned = false, data = '', members_version = 0, ...fields }) {
        const chat = Object.assign(this.ensure(fields), fields, { muted, pinned, data, members_version });
        if (reset)
            Object.assign(chat, { messages: [], first_seq: messages[0]?.message_seq ?? chat.last_msg_seq + 1, last_message_id: '0' });
        const bySeq = new Map([...chat.messages, ...messages].map((message) => [message.message_seq, message]));
        chat.messages = [...bySeq.values()]
            .filter(({ message_seq: seq }) => seq >= chat.first_seq && seq > chat.offset_msg_seq && seq <= chat.last_msg_seq)
            .sort((a, b) => a.message_seq - b.message_seq);
        noteLastMessage(chat);
        this.changed(chat);
    }
    /** Adds the next message. As on the server, the user's own marks the chat as read. */
    append(chat, message, isOwn) {
        chat.messages.push(message);
        chat.last_msg_seq = message.message_seq;
        chat.last_message_id = message.message_idstr;
        chat.timestamp = message.timestamp;
        chat.unread = isOwn ? 0 : chat.unread + 1;
        if (isOwn)
            chat.readed_to_msg_seq = message.message_seq;
        this.changed(chat);
    }
}
// Calls the app without letting it interrupt the client.
/** Logs an exception or a rejection. Left uncaught, either would end a Node.js process. */
async function guarded(callback) {
    try {
        await callback();
    }
    catch (error) {
        console.error(error);
    }
}
/** Runs a callback once the client's state is consistent again. */
const deferred = (callback) => queueMicrotask(() => void guarded(callback));
class Callbacks {
    constructor(options) {
        this.isChangeDue = false;
        this.options = options;
    }
    get wantsUpdates() {
        return this.options.onUpdate !== undefined;
    }
    changed() {
        if (this.isChangeDue)
            return;
        this.isChangeDue = true;
        deferred(() => {
            this.isChangeDue = false;
            return this.options.onChange();
        });
    }
    ended(reason) {
        deferred(() => this.options.onEnd(reason));
    }
    received(recv) {
        deferred(() => this.options.onMessage?.(recv));
    }
    /** Not deferred, so that the app has the update before the `onChange` that shows it. */
    updated(update) {
        void guarded(() => this.options.onUpdate?.(update));
    }
    membersChanged(group) {
        deferred(() => this.options.onMembers?.(channelOf(group)));
    }
}
// A login silently closes the session with the same device ID, so two tabs that share one would replace each other for ever.
/** Browsers delay the timers of a background tab, and so its next login, by up to a minute. */
const SHORT_SESSION_MS = 90_000;
/** A failover also closes sessions, but seldom this many in a row. */
const SHORT_SESSIONS_MAX = 3;
class DeviceId {
    constructor(preferred = randomId()) {
        this.fallback = randomId();
        this.shortSessions = 0;
        this.preferred = preferred;
    }
    /** The ID for the next login. After a long session, the client tries the app's ID again. */
    get current() {
        return this.shortSessions < SHORT_SESSIONS_MAX ? this.preferred : this.fallback;
    }
    sessionEnded(durationMs, isClosedByServer) {
        if (durationMs >= SHORT_SESSION_MS)
            this.shortSessions = 0;
        else if (isClosedByServer)
            this.shortSessions += 1;
    }
}
// The protocol's reason codes that the client handles or reports.
const SUCCESS = 1;
const AUTH_FAILED = 2;
const INVALID_PAYLOAD = 9;
const NOT_ALLOWED = 11;
const SYSTEM_ERROR = 15;
const INVALID_CHANNEL = 16;
const RATE_LIMITED = 22;
const DISK_FULL = 31;
const WRITES_PAUSED = 32;
const isTemporaryReason = (reason) => [SYSTEM_ERROR, RATE_LIMITED, DISK_FULL, WRITES_PAUSED].includes(reason);
// JSON-RPC over a WebSocket, which is reopened until the client closes.
const PING_MS = 25_000;
class Connection {
    constructor(options, credentials, listener) {
        this.status = 'connecting';
        /** The server's clock minus ours, in ms. */
        this.timeDiff = 0;
        this.calls = new Map();
        this.onlineSince = 0;
        this.endAttempt = () => { };
        this.endBackoff = () => { };
        this.options = options;
        this.credentials = credentials;
        this.listener = listener;
        this.deviceId = new DeviceId(options.deviceId);
    }
    get isOnline() {
        return this.status === 'online';
    }
    async stayConnected() {
        const { ws } = this.options;
        for (let failures = 0; this.status !== 'closed'; failures += 1) {
            const token = await this.credentials.get();
            const url = typeof ws === 'function' ? await withTimeout(() => ws()).catch(() => '') : ws;
            const socket = url && token !== undefined && this.open(url);
            if (socket)
                await this.run(socket, token);
            if (this.isOnline)
                failures = 0;
            this.setStatus('offline');
            await new Promise((wake) => {
                this.endBackoff = wake;
                setTimeout(wake, backoff(failures));
            });
        }
    }
    /** A dead connection can take minutes to report its close, so this does not wait for that. */
    drop() {
        this.endAttempt();
    }
    /** Drops the connection, or ends the wait for the next attempt. */
    reconnect() {
        this.endBackoff();
        this.drop();
    }
    close() {
        this.setStatus('closed');
        this.drop();
    }
    /** Resolves to the result, or to an error's code. A timeout ends the connection. */
    call(method, params) {
        return new Promise((resolve) => {
            if (!this.socket)
                return resolve({ reasonCode: SYSTEM_ERROR });
            const id = randomId();
            const timeout = setTimeout(this.endAttempt, TIMEOUT_MS);
            this.calls.set(id, (result) => {
                clearTimeout(timeout);
                this.calls.delete(id);
                resolve(result);
            });
            this.socket.send(JSON.stringify({ id, method, params }));
        });
    }
    notify(method, params) {
        this.socket?.send(JSON.stringify({ method, params }));
    }
    open(url) {
        if (this.status === 'closed')
            return undefined;
        try {
            return new WebSocket(`${url}${url.includes('?') ? '&' : '?'}jsonrpcDialect=v2`);
        }
        catch (error) {
            this.listener.onInvalidUrl(error);
            return undefined;
        }
    }
    /** Resolves when the connection has ended. */
    async run(socket, token) {
        const deadline = setTimeout(() => this.drop(), TIMEOUT_MS);
        const pings = setInterval(() => void this.call('ping', {}), PING_MS);
        socket.onopen = () => {
            clearTimeout(deadline);
            this.socket = socket;
            void this.logIn(token);
        };
        socket.onmessage = ({ data }) => this.receive(JSON.parse(data));
        const isClosedByServer = await new Promise((ended) => {
            this.endAttempt = () => ended(false);
            socket.onclose = socket.onerror = () => ended(true);
        });
        clearTimeout(deadline);
        clearInterval(pings);
        socket.onopen = socket.onmessage = null;
        socket.close();
        this.socket = undefined;
        if (this.isOnline)
            this.deviceId.sessionEnded(Date.now() - this.onlineSince, isClosedByServer);
        this.calls.forEach((settle) => settle({ reasonCode: SYSTEM_ERROR }));
    }
    async logIn(token) {
        const { uid, deviceFlag } = this.options;
        const login = { uid, token, deviceId: this.deviceId.current, deviceFlag, clientTimestamp: Date.now() };
        const { reasonCode: reason, timeDiff = 0 } = await this.call('connect', login);
        if (reason === SUCCESS) {
            this.credentials.accepted();
            this.timeDiff = timeDiff;
            this.onlineSince = Date.now();
            this.notify('event', { type: 'message_updates.enable', data: { enabled: true, changes: true } });
            return this.setStatus('online');
        }
        if (reason === AUTH_FAILED)
            this.credentials.rejected(token);
        else if (!isTemporaryReason(reason))
            this.listener.onEnd(reason);
        this.drop();
    }
    receive(packet) {
        switch (packet.method) {
            case 'recv': {
                const { header, messageId, messageSeq } = packet.params;
                if (!header?.noPersist)
                    this.notify('recvack', { header, messageId, messageSeq });
                return this.listener.onRecv(packet.params);
            }
            case 'event':
                // A backend can send events whose data is not JSON.
                return this.listener.onEvent(packet.params.type, fieldsOf(packet.params.data));
            case 'disconnect':
                return this.listener.onEnd(packet.params.reasonCode);
            default:
                this.calls.get(packet.id)?.(packet.error ? { reasonCode: packet.error.code } : { reasonCode: SUCCESS, ...packet.result });
        }
    }
    setStatus(status) {
        if (this.status === 'closed')
            return;
        this.status = status;
        this.listener.onStatus(status);
    }
}
/** A copy as the recipients will read it, or nothing if it cannot be encoded. */
function copyOf(payload) {
    try {
        return JSON.parse(JSON.stringify(payload)) ?? undefined;
    }
    catch {
        return undefined;
    }
}
class Outbox {
    constructor(storage, uid, changed) {
        /** The app may remove items, or replace the array. */
        this.items = [];
        this.entries = new WeakMap();
        this.lastPosition = 0;
        this.records = storage && new Records(storage, OUTBOX_PREFIX, uid);
        this.changed = changed;
    }
    add(channel, payload) {
        const copy = copyOf(payload);
        const item = { ...channelOf(channel), client_msg_no: randomId(), payload: copy ?? {}, timestamp: Math.floor(Date.now() / 1000), state: 'sending' };
        if (copy === undefined)
            Object.assign(item, { state: 'failed', reason: INVALID_PAYLOAD });
        this.restore(item);
        return item;
    }
    restore(item) {
        this.items.push(item);
        this.store(item);
    }
    /** Also for a copy or a proxy of an item, as UI frameworks make them. */
    find({ client_msg_no }) {
        return this.items.find((item) => item.client_msg_no === client_msg_no);
    }
    payloadToSend(item) {
        return this.entryOf(item).payload;
    }
    /** Queues a failed message again, with the payload that it has now. */
    requeue(item) {
        const payload = copyOf(item.payload);
        if (item.state !== 'failed' || item.reason === INVALID_PAYLOAD || payload === undefined)
            return;
        this.entryOf(item).payload = payload;
        item.state = 'sending';
        delete item.reason;
        this.store(item);
    }
    /** Records the server's final response. */
    settle(item, reason) {
        item.state = reason === SUCCESS ? 'sent' : 'failed';
        item.reason = reason;
        if (this.items.includes(item))
            this.store(item);
    }
    remove(matches) {
        const removed = this.items.filter(matches);
        if (!removed.length)
            return;
        this.items = this.items.filter((item) => !matches(item));
        for (const item of removed)
            if (item.state !== 'sent')
                this.records?.remove(item.client_msg_no);
        this.changed();
    }
    /** Merges what earlier clients and other tabs have stored. */
    async load() {
        await this.records?.read((records) => {
            const valid = records.filter((record) => typeof record.item?.client_msg_no === 'string');
            const stored = new Set(valid.map(({ item }) => item.client_msg_no));
            this.items = this.items.filter((item) => stored.has(item.client_msg_no) || this.outlivesRecord(item));
            for (const record of valid)
                this.merge(record);
            this.items.sort((a, b) => this.entryOf(a).position - this.entryOf(b).position);
            this.changed();
        });
    }
    subscribe(listener) {
        return this.records?.subscribe(listener);
    }
    async erase() {
        this.items = [];
        await this.records?.erase();
    }
    /** Another tab removes a record when it has sent or discarded the message. But the app may also have cleared a full storage. */
    outlivesRecord(item) {
        const { isStored, isOwn } = this.entryOf(item);
        return !isStored || item.state === 'sent' || (isOwn && item.state === 'sending');
    }
    merge({ item: stored, position }) {
        const known = this.find(stored);
        if (known && (known.state === 'sent' || known.state === stored.state || known.unsaved))
            return;
        if (known)
            delete known.reason;
        else
            this.items.push(stored);
        const item = Object.assign(known ?? stored, stored);
        this.entries.set(item, { payload: copyOf(item.payload) ?? {}, position, isStored: true, isOwn: false });
        this.lastPosition = Math.max(this.lastPosition, position);
    }
    entryOf(item) {
        let entry = this.entries.get(item);
        if (!entry) {
            this.lastPosition = Math.max(this.lastPosition + 1, Date.now());
            entry = { payload: copyOf(item.payload) ?? {}, position: this.lastPosition, isStored: false, isOwn: true };
            this.entries.set(item, entry);
        }
        return entry;
    }
    /** Writes an item's state to the storage, which keeps only what the server does not have. */
    store(item) {
        const entry = this.entryOf(item);
        delete item.unsaved;
        this.changed();
        if (item.state === 'sent')
            return this.records?.remove(item.client_msg_no);
        void this.records?.set(item.client_msg_no, { item: { ...item, payload: entry.payload }, position: entry.position }).then((isStored) => {
            entry.isStored = isStored;
            if (isStored || item.state === 'sent')
                delete item.unsaved;
            else
                item.unsaved = true;
            this.changed();
        });
    }
}
// Schedules the calls of `/sync`, and the other reads that must not overlap with them.
/** The least time between two syncs, which batches notifications and stays below the rate limit. */
const SYNC_GAP_MS = 200;
const THROTTLE_MS = 3000;
/** Some changes, such as retention, send no notification. */
const FULL_SYNC_MS = 300_000;
/** A new chat reaches the user's list shortly after its first message, so a hidden one is checked again. */
const RELIST_MS = [300, 2000, 10_000];
/** Pushes need no sync, but a cursor that is 200 new or changed messages behind would reset its chat. */
const PUSHES_PER_SYNC = 100;
class Syncer {
    constructor(parts) {
        /** Keeps the members of a group from all syncing after the same push. */
        this.phase = Math.floor(Math.random() * PUSHES_PER_SYNC);
        /** What the next sync covers. */
        this.stale = { all: false, keys: new Set() };
        this.gap = Promise.resolve();
        /** Whether another sync is due when a throttle ends. */
        this.throttles = new Map();
        this.reads = Promise.resolve();
        this.parts = parts;
        parts.timers.repeat('full sync', FULL_SYNC_MS, () => void this.sync());
    }
    sync(channel) {
        if (channel && !isValidChannel(channel))
            return Promise.resolve();
        if (channel)
            this.stale.keys.add(keyOf(this.parts.cache.ensure(channel)));
        else
            this.stale.all = true;
        return (this.nextSync ??= this.inOrder(() => this.syncStale()));
    }
    /** Syncs now, and then at most once in 3 to 6 seconds. */
    syncThrottled(chat) {
        const key = chat ? keyOf(chat) : 'all';
        if (this.throttles.has(key))
            return void this.throttles.set(key, true);
        this.throttles.set(key, false);
        const release = () => {
            const isDue = this.throttles.get(key);
            this.throttles.delete(key);
            if (isDue)
                this.syncThrottled(chat);
        };
        void this.sync(chat).then(() => this.parts.timers.set(`throttle ${key}`, THROTTLE_MS * (1 + Math.random()), release));
    }
    /** Syncs the chats that a notification may mean, if any. It names an agent chat only by the part after `@`. */
    syncCached({ channel_id: id, channel_type: type }) {
        const isMeant = (chat) => chat.channel_type === type && (chat.channel_id === id || (type === AGENT && chat.channel_id.endsWith(`@${id}`)));
        const chats = this.parts.cache.all().filter(isMeant);
        for (const chat of chats)
            void this.sync(chat);
        return chats.length > 0;
    }
    inOrder(read) {
        const result = this.reads.then(read);
        this.reads = result.catch(() => undefined);
        return result;
    }
    /** Applies a push now, and again after the sync in flight, whose response may be older. */
    applyPush(push) {
        push();
        this.afterSync(push);
    }
    /** Does nothing unless a sync is in flight. */
    afterSync(push) {
        this.replays?.push(push);
    }
    loadOlder(chat) {
        return this.inOrder(async () => {
            if (!hasOlder(chat))
                return;
            const range = { start_message_seq: chat.first_seq - 1, pull_mode: 0, limit: PAGE_SIZE, details: 1 };
            const { messages } = await this.parts.http.post('/channel/messagesync', { ...channelOf(chat), ...range });
            // The history also has the messages from before the user deleted the chat.
            chat.messages = [...(messages ?? []).filter((message) => message.message_seq > chat.offset_msg_seq), ...chat.messages];
            chat.first_seq = messages?.[0]?.message_seq ?? 0;
            this.parts.cache.changed(chat);
        });
    }
    async syncStale() {
        await this.gap;
        const { all, keys } = this.stale;
        this.stale = { all: false, keys: new Set() };
        this.nextSync = undefined;
        const replays = [];
        this.replays = replays;
        try {
            await this.fetchUpdates(all, keys);
        }
        catch (error) {
            this.error = error;
            this.syncThrottled();
        }
        this.replays = undefined;
        for (const push of replays)
            push();
        this.parts.app.changed();
    }
    async fetchUpdates(all, keys) {
        const { app, cache, connection, http, outbox } = this.parts;
        const unavailable = new Set();
        const isCovered = (channel) => all || keys.has(keyOf(channel));
        const sent = new Set(outbox.items.filter((item) => item.state === 'sent' && isCovered(item)));
        for (let more = true; more;) {
            await this.gap;
            // Every connection starts with a full sync.
            if (!connection.isOnline)
                return;
            this.gap = sleep(SYNC_GAP_MS);
            cache.dropOldestHidden();
            const chats = cache.all().filter(isCovered).map((chat) => ({ ...channelOf(chat), cursor: chat.cursor }));
            const response = await http.post('/sync', { chats, msg_count: PAGE_SIZE, named_only: !all });
            for (const update of response.chats) {
                if (update.state === 'unavailable')
                    unavailable.add(keyOf(update));
                else if (update.state === 'gone')
                    cache.drop(update);
                else
                    this.apply(update);
                app.updated(update);
            }
            more = response.more;
        }
        outbox.remove((item) => sent.has(item) && !unavailable.has(keyOf(item)));
        if (unavailable.size)
            throw new RequestError(503, 'unavailable', `unavailable chats: ${[...unavailable].join(', ')}`);
        if (all)
            this.error = undefined;
    }
    apply(update) {
        const { uid, app, cache, outbox, timers } = this.parts;
        const chat = cache.ensure(update);
        if (update.state === 'hidden' && update.last_msg_seq > chat.last_msg_seq) {
            for (const ms of RELIST_MS)
                timers.set(`relist ${ms} ${keyOf(chat)}`, ms, () => chat.state === 'hidden' && void this.sync(chat));
        }
        if (update.member_count !== undefined || (update.members_version ?? 0) > (chat.members_version ?? 0))
            app.membersChanged(chat);
        cache.update(update);
        const own = new Set(update.messages?.filter((message) => message.from_uid === uid).map((message) => message.client_msg_no));
        outbox.remove((item) => own.has(item.client_msg_no));
    }
}
// Applies the events `message_changes` and `members_changed` to the cache.
/** Further change events are dropped, and a sync fetches their changes. */
const QUEUED_EVENTS_MAX = 1000;
/** What a change replaces if it has a higher version. */
const VERSIONED_FIELDS = ['version', 'payload', 'setting', 'updated_at_ms', 'revoke', 'revoker', 'is_deleted'];
/** What a recalled or deleted message loses. */
const CONTENT_FIELDS = ['stream_data', 'event_meta', 'end', 'stalled', 'readed_count'];
/** The message after a change. `undefined` if its content has changed, but is not in the event. */
function withChange(old, change) {
    const age = Number(old.version ?? 0) - Number(change.version);
    if (old.is_deleted || age > 0)
        return old;
    const mine = old.reactions?.find((reaction) => reaction.mine)?.emoji;
    const message = {
        ...old,
        reactions: (change.reactions ?? []).map((reaction) => ({ ...reaction, mine: reaction.emoji === mine })),
        is_pinned: change.is_pinned ?? 0,
        readed_count: change.readed_count ?? old.readed_count ?? 0,
    };
    if (age < 0) {
        if (change.payload === undefined)
            return undefined;
        for (const name of VERSIONED_FIELDS)
            Object.assign(message, { [name]: change[name] });
        if (change.revoke || change.is_deleted)
            for (const name of CONTENT_FIELDS)
                delete message[name];
    }
    // As in a response of `/sync`.
    if (!message.reactions?.length)
        delete message.reactions;
    if (!message.is_pinned)
        delete message.is_pinned;
    if (!message.readed_count)
        delete message.readed_count;
    return message;
}
class Changes {
    constructor(parts, syncer) {
        this.queuedCount = 0;
        /** The counter of the last event that was applied to a message. */
        this.counters = new WeakMap();
        /** The messages that have changed since each chat got its cursor. */
        this.changedSeqs = new WeakMap();
        this.parts = parts;
        this.syncer = syncer;
    }
    /** An event waits for the reads in flight, because their responses may be older. */
    receive(event) {
        if (this.queuedCount >= QUEUED_EVENTS_MAX)
            return this.syncer.syncThrottled();
        this.queuedCount += 1;
        void this.syncer.inOrder(async () => {
            this.queuedCount -= 1;
            this.apply(event);
        });
    }
    receiveMembers(event) {
        const { app, cache } = this.parts;
        this.syncer.applyPush(() => {
            const chat = cache.get(event);
            if (!chat || event.members_version <= (chat.members_version ?? 0))
                return;
            chat.member_count = event.member_count;
            chat.members_version = event.members_version;
            app.membersChanged(chat);
            cache.changed(chat);
        });
    }
    apply({ change_counter: counter = 0, messages: changes, ...channel }) {
        const { app, cache } = this.parts;
        // Also for a chat that is not cached, such as a group that the user has just joined.
        if (!changes)
            return void this.syncer.sync(channel);
        const chat = cache.get(channel);
        if (!chat)
            return;
        if (!chat.cursor)
            return void this.syncer.sync(chat);
        if (counter <= (chat.change_counter ?? 0))
            return;
        const messages = changes.flatMap((change) => this.applyToMessage(chat, change, counter) ?? []);
        const seqs = this.seqsChangedSince(chat, chat.cursor);
        for (const change of changes)
            seqs.add(change.message_seq);
        if (seqs.size > (PUSHES_PER_SYNC + this.syncer.phase) / 2)
            void this.syncer.sync(chat);
        if (messages.length)
            app.updated({ ...chat, messages });
        cache.changed(chat);
    }
    seqsChangedSince(chat, cursor) {
        const known = this.changedSeqs.get(chat);
        const seqs = known?.cursor === cursor ? known.seqs : new Set();
        this.changedSeqs.set(chat, { cursor, seqs });
        return seqs;
    }
    /** Returns the message, if the change could be applied. */
    applyToMessage(chat, change, counter) {
        const index = newestIndex(chat.messages, (cached) => cached.message_idstr === change.message_idstr && cached.message_seq === change.message_seq);
        const old = chat.messages[index];
        if (!old) {
            // An older message has its current state when it is loaded, but the app may keep a copy.
            if (change.message_seq >= chat.first_seq || this.parts.app.wantsUpdates)
                void this.syncer.sync(chat);
            return undefined;
        }
        if (counter < (this.counters.get(old) ?? 0))
            return undefined;
        const message = withChange(old, change);
        if (message) {
            this.counters.set(message, counter);
            chat.messages[index] = message;
        }
        else {
            void this.syncer.sync(chat);
        }
        return message;
    }
}
// Applies pushed messages and commands to the cache.
/** The `type` of a command's payload. */
const COMMAND = 99;
class Pushes {
    constructor(parts, syncer) {
        this.parts = parts;
        this.syncer = syncer;
    }
    receive(recv) {
        if (recv.header?.syncOnce)
            this.receiveCommand(recv);
        else if (recv.messageSeq)
            this.syncer.applyPush(() => this.append(recv));
    }
    append(recv) {
        const { uid, cache, outbox } = this.parts;
        const channel = chatOfRecv(recv);
        const chat = cache.get(channel);
        const seq = recv.messageSeq;
        if (!chat)
            return void this.syncer.sync(channel);
        if (seq <= chat.last_msg_seq)
            return;
        // While a sync has `more`, the messages end before `last_msg_seq`.
        const last = lastOf(chat.messages)?.message_seq ?? chat.last_msg_seq;
        if (seq > last + 1 || chat.state !== 'listed')
            return void this.syncer.sync(chat);
        const isOwn = recv.fromUid === uid;
        cache.append(chat, messageOfRecv(recv), isOwn);
        if (isOwn)
            outbox.remove((item) => item.client_msg_no === recv.clientMsgNo);
        if (seq % PUSHES_PER_SYNC === this.syncer.phase)
            void this.syncer.sync(chat);
    }
    receiveCommand(recv) {
        const { type, cmd, param } = payloadOf(recv);
        const { channel_id, channel_type, readed_to_msg_seq: position, unread } = Object(param);
        if (type !== COMMAND || typeof channel_id !== 'string' || typeof channel_type !== 'number')
            return;
        const channel = { channel_id, channel_type };
        const chat = this.parts.cache.get(channel);
        // A user's command has a sender. It only triggers a sync, so a forged one changes nothing.
        const isReadPosition = !recv.fromUid && cmd === 'unreadClear' && Number.isInteger(position);
        if (chat && isReadPosition)
            this.syncer.applyPush(() => this.applyRead(chat, position, unread));
        else if (!this.syncer.syncCached(channel))
            this.syncer.syncThrottled();
    }
    /** Read positions only rise, so a late or repeated one changes nothing. */
    applyRead(chat, position, unread) {
        if (position <= chat.readed_to_msg_seq)
            return;
        // Otherwise a message is missing, or the seqs have a gap.
        const isCurrent = chat.state === 'listed' && chat.last_msg_seq - position === unread;
        if (!isCurrent)
            return void this.syncer.sync(chat);
        chat.readed_to_msg_seq = position;
        chat.unread = unread;
        this.parts.cache.changed(chat);
    }
}
// Sends the outbox: each message once, and each chat's in order.
/** In base64. The server closes the connection at 1 MiB, so a larger message would be retried forever. */
const PAYLOAD_MAX = 1_000_000;
/** Within the server's shortest deduplication window. Another tab may have sent an older message long ago. */
const FRESH_MS = 60_000;
/** How long another tab has to send its message, before this one does. */
const TAKEOVER_MS = 3000;
class Sender {
    constructor(parts, syncer, pushes, receipt) {
        /** The chats whose messages are being sent. */
        this.flushing = new Set();
        /** When each message was queued, until its first attempt. */
        this.untried = new WeakMap();
        this.parts = parts;
        this.syncer = syncer;
        this.pushes = pushes;
        this.receipt = receipt;
    }
    send(channel, payload) {
        const item = this.parts.outbox.add(chatOfSend(channel, this.parts.uid), payload);
        this.untried.set(item, Date.now());
        void this.flush(keyOf(item));
        return item;
    }
    flushAll() {
        for (const item of this.parts.outbox.items)
            void this.flush(keyOf(item));
    }
    /** Shows the messages of other tabs, and sends those that remain. The server deduplicates them. */
    async takeOver() {
        const { outbox, timers } = this.parts;
        await outbox.load().catch(() => undefined);
        if (!timers.has('takeover'))
            timers.set('takeover', TAKEOVER_MS, () => this.flushAll());
    }
    async flush(key) {
        const { connection, outbox } = this.parts;
        if (this.flushing.has(key))
            return;
        this.flushing.add(key);
        for (let failures = 0; connection.isOnline;) {
            const item = outbox.items.find((queued) => queued.state === 'sending' && keyOf(queued) === key);
            if (!item)
                break;
            const isFresh = Date.now() - (this.untried.get(item) ?? -Infinity) < FRESH_MS;
            this.untried.delete(item);
            const payload = encodePayload(outbox.payloadToSend(item));
            const result = await this.transmit(item, payload, isFresh);
            if (isTemporaryReason(result.reasonCode)) {
                await sleep(backoff(failures++));
                continue;
            }
            outbox.settle(item, result.reasonCode);
            // An earlier attempt may have stored the message, and it may have changed since.
            if (isFresh && result.reasonCode === SUCCESS)
                this.appendSent(item, payload, result);
            // Unless it was the chat's next message, only a sync takes it out of the outbox.
            if (outbox.items.includes(item))
                void this.syncer.sync(item);
        }
        this.flushing.delete(key);
    }
    async transmit(item, payload, isFresh) {
        const { connection } = this.parts;
        if (!isValidChannel(item))
            return { reasonCode: INVALID_CHANNEL };
        if (payload.length > PAYLOAD_MAX)
            return { reasonCode: NOT_ALLOWED };
        // The server deduplicates only for a limited time, so look for an earlier attempt first.
        try {
            if (!isFresh && (await this.isInHistory(item)))
                return { reasonCode: SUCCESS };
        }
        catch (error) {
            if (isRetryable(error))
                return { reasonCode: SYSTEM_ERROR };
        }
        if (!connection.isOnline)
            return { reasonCode: SYSTEM_ERROR };
        return connection.call('send', { ...this.packetOf(item, payload), header: { redDot: true } });
    }
    async isInHistory(item) {
        const { uid, http } = this.parts;
        const { messages } = await http.post('/messages', { ...channelOf(item), client_msg_nos: [item.client_msg_no] });
        return messages?.some((message) => message.from_uid === uid) ?? false;
    }
    /** Adds a stored message to its chat, as if it had been pushed. */
    appendSent(item, payload, { messageId, messageSeq }) {
        const { uid, connection } = this.parts;
        const timestamp = Math.floor((Date.now() + connection.timeDiff) / 1000);
        if (messageId && messageSeq)
            this.pushes.receive({ ...this.packetOf(item, payload), messageId, messageSeq, fromUid: uid, timestamp });
    }
    /** The fields that SEND and RECV share. */
    packetOf(item, payload) {
        const channelId = sendAddress(item, this.parts.uid);
        return { channelId, channelType: item.channel_type, clientMsgNo: item.client_msg_no, payload, setting: { receipt: this.receipt } };
    }
}
// Keeps each chat's newest messages in the storage, for a start without a connection. A sync repairs whatever it misses.
const STORE_DELAY_MS = 1000;
class StoredChats {
    constructor(storage, uid, cache, timers) {
        this.changedKeys = new Set();
        this.records = new Records(storage, CHAT_PREFIX, uid);
        this.cache = cache;
        this.timers = timers;
    }
    load() {
        return this.records.read((chats) => {
            for (const chat of chats)
                if (isValidChannel(chat) && Array.isArray(chat.messages))
                    this.cache.restore(chat);
        });
    }
    changed(chat) {
        this.changedKeys.add(keyOf(chat));
        if (!this.timers.has('store chats'))
            this.timers.set('store chats', STORE_DELAY_MS, () => this.store());
    }
    store() {
        for (const key of this.changedKeys) {
            const chat = this.cache.chats.get(key);
            if (chat)
                void this.records.set(key, { ...chat, ...newestOf(chat, PAGE_SIZE) });
            else
                this.records.remove(key);
        }
        this.changedKeys.clear();
    }
    erase() {
        return this.records.erase();
    }
}
// Applies the events of streamed messages to the cache.
/** The server reports a stream as stalled after ten minutes. The rest allows for the nodes' clocks. */
const STALL_MS = 605_000;
const stallTimer = (channel, clientMsgNo) => `stall ${keyOf(channel)} ${clientMsgNo}`;
class Streams {
    constructor(parts, syncer) {
        this.parts = parts;
        this.syncer = syncer;
    }
    started(recv) {
        this.watchForStall(chatOfRecv(recv), recv.clientMsgNo ?? '');
    }
    receive(type, event) {
        const { uid, cache, timers } = this.parts;
        // In a person channel, a stream event names the recipient.
        const isToUser = event.channel_type === PERSON && event.channel_id === uid;
        const chat = cache.get(chatOfPush(isToUser ? { ...event, channel_id: event.from_uid } : event, event.from_uid));
        // The sync in flight may bring this chat.
        if (!chat)
            return this.syncer.afterSync(() => this.receive(type, event));
        if (type === 'stream.finish') {
            timers.clear(stallTimer(chat, event.client_msg_no));
            return void this.syncer.sync(chat);
        }
        this.watchForStall(chat, event.client_msg_no);
        const delta = type === 'stream.delta' && event.event_key === 'main' && event.payload?.kind === 'text' && event.payload.delta;
        if (typeof delta === 'string')
            this.syncer.applyPush(() => this.appendDelta(chat, event, delta));
        else
            this.syncer.syncThrottled(chat);
    }
    /** No event announces a stall. The periodic sync finds that of a stream whose last event this client missed. */
    watchForStall(channel, clientMsgNo) {
        this.parts.timers.set(stallTimer(channel, clientMsgNo), STALL_MS, () => this.syncer.syncCached(channel));
    }
    appendDelta(chat, event, delta) {
        const index = newestIndex(chat.messages, (cached) => (cached.setting & STREAM_BIT) !== 0 && cached.client_msg_no === event.client_msg_no);
        const message = chat.messages[index];
        if (!message || message.revoke || message.is_deleted)
            return this.syncer.syncThrottled(chat);
        const bytes = atob(message.stream_data ?? '');
        const seq = message.event_meta?.events?.find(({ event_key }) => event_key === 'main')?.last_msg_event_seq ?? 0;
        // Below 0, the cache already has this delta. Above 0, an earlier event was lost.
        const gap = event.msg_event_seq - seq || event.text_offset - bytes.length;
        if (gap > 0)
            this.syncer.syncThrottled(chat);
        if (gap !== 0)
            return;
        message.stream_data = btoa(bytes + toBytes(delta));
        delete message.stalled;
        this.parts.cache.changed(chat);
    }
}
// Typing indicators. They are never stored, and no event ends one.
const TYPING_SEND_MS = 3000;
const TYPING_SHOW_MS = 6000;
class Typing {
    constructor(parts) {
        /** By `keyOf`, in the order in which they started. */
        this.typists = new Map();
        this.parts = parts;
    }
    uids(channel) {
        return this.parts.connection.isOnline ? (this.typists.get(keyOf(channel)) ?? []) : [];
    }
    send(channel) {
        const { connection, http, timers } = this.parts;
        if (!connection.isOnline || !isValidChannel(channel) || ![PERSON, GROUP].includes(channel.channel_type))
            return;
        const throttle = `sent typing ${keyOf(channel)}`;
        if (timers.has(throttle))
            return;
        timers.set(throttle, TYPING_SEND_MS);
        // A retry would arrive after the message.
        http.post('/channel/typing', channelOf(channel), 0).catch(() => undefined);
    }
    started(event) {
        const { uid } = event;
        this.parts.timers.set(`typing ${keyOf(event)} ${uid}`, TYPING_SHOW_MS, () => this.stopped(event, uid));
        const uids = this.typists.get(keyOf(event)) ?? [];
        if (!uids.includes(uid))
            this.show(event, [...uids, uid]);
    }
    stopped(channel, uid) {
        const uids = this.typists.get(keyOf(channel));
        if (uids?.includes(uid))
            this.show(channel, uids.filter((other) => other !== uid));
    }
    show(channel, uids) {
        if (uids.length)
            this.typists.set(keyOf(channel), uids);
        else
            this.typists.delete(keyOf(channel));
        this.parts.app.changed();
    }
}
// The app's interface to the client. It connects the other parts.
export class SyncClient {
    constructor(options) {
        const { uid, storage, saved } = options;
        const app = new Callbacks(options);
        const timers = new Timers();
        const credentials = new Credentials(options.token, () => this.end(AUTH_FAILED));
        const cache = new ChatCache((chat) => {
            this.storedChats?.changed(chat);
            app.changed();
        });
        const outbox = new Outbox(storage, uid, () => app.changed());
        const connection = new Connection(options, credentials, {
            onStatus: (status) => this.onStatus(status),
            onRecv: (recv) => this.onRecv(recv),
            onEvent: (type, data) => this.onEvent(type, data),
            onInvalidUrl: (error) => (this.syncer.error = error),
            onEnd: (reason) => this.end(reason),
        });
        this.parts = { uid, app, cache, connection, http: new Http(options, credentials), outbox, timers };
        this.storedChats = storage && new StoredChats(storage, uid, cache, timers);
        this.syncer = new Syncer(this.parts);
        this.pushes = new Pushes(this.parts, this.syncer);
        this.changes = new Changes(this.parts, this.syncer);
        this.streams = new Streams(this.parts, this.syncer);
        this.typists = new Typing(this.parts);
        this.sender = new Sender(this.parts, this.syncer, this.pushes, options.receipts ?? false);
        for (const chat of saved?.chats ?? [])
            cache.restore(chat);
        for (const item of saved?.outbox ?? [])
            outbox.restore(item);
        this.unsubscribe = outbox.subscribe(() => void this.sender.takeOver());
        void this.start();
    }
    get status() {
        return this.parts.connection.status;
    }
    /** Why the chats may be outdated. The client keeps trying. */
    get error() {
        return this.syncer.error;
    }
    /** For `expected_content_epoch` in an edit. */
    get epoch() {
        return this.parts.http.epoch;
    }
    /** All cached chats, by `keyOf`. */
    get chats() {
        return this.parts.cache.chats;
    }
    /** The messages that are not yet in their chats. */
    get outbox() {
        return this.parts.outbox.items;
    }
    set outbox(items) {
        this.parts.outbox.items = items;
    }
    /** The conversation list: pinned chats first, then newest first. */
    list() {
        return this.parts.cache.listed();
    }
    /** The unread messages of the listed chats that are not muted. */
    badge() {
        return this.list().reduce((sum, chat) => sum + (chat.muted ? 0 : chat.unread), 0);
    }
    /** Syncs one chat, listed or not, or all. Resolves after one attempt; a failed one sets `error` and is retried. */
    sync(channel) {
        return this.syncer.sync(channel);
    }
    /** Adds a page of older messages to a chat, if it `hasOlder`. */
    loadOlder(chat) {
        return this.syncer.loadOlder(chat);
    }
    /** Frees all but a chat's newest messages. `loadOlder` brings them back. */
    evict(chat, keep) {
        return this.inOrder(async () => void Object.assign(chat, newestOf(chat, keep)));
    }
    /** Runs a read between syncs. A sync that overtook a page would move the cursor past changes that the page lacks. */
    inOrder(read) {
        return this.syncer.inOrder(read);
    }
    /** Queues a copy of the payload. It stays in `outbox` until it is in its chat. Each chat's messages are sent in order. */
    send(channel, payload) {
        return this.sender.send(channel, payload);
    }
    /** Queues a failed message again. */
    retry(item) {
        const queued = this.parts.outbox.find(item);
        if (queued)
            this.parts.outbox.requeue(queued);
        this.sender.flushAll();
    }
    /** Deletes a failed message. The server may already have any other. */
    discard(item) {
        this.parts.outbox.remove((queued) => queued.client_msg_no === item.client_msg_no && queued.state === 'failed');
    }
    /** Changes the given settings on all of the user's devices, and then syncs the chat. */
    async setSettings(channel, settings) {
        const chat = channelOf(channel);
        await this.post('/conversations/settings', { ...settings, ...chat });
        await this.sync(chat);
    }
    /** A page of a group's members, sorted by uid. */
    members(group, page = {}) {
        return this.post('/channel/members', { ...page, ...channelOf(group) });
    }
    /** Whether up to 100 users are online. It omits those who have not written to this user directly, or have blocked them. */
    async presence(uids) {
        return uids.length ? (await this.post('/user/presence', { uids })).users : [];
    }
    /** Call it on every keystroke. It notifies the chat at most once in 3 seconds, and never fails. */
    sendTyping(channel) {
        this.typists.send(channel);
    }
    /** The other users who are typing in a chat. */
    typing(channel) {
        return this.typists.uids(channel);
    }
    /** Calls a route of the client API. All are idempotent, so temporary failures are retried a few times. */
    post(path, body) {
        return this.parts.http.post(path, body);
    }
    /** The state as JSON, for `Options.saved`. */
    save() {
        return { chats: this.parts.cache.all(), outbox: this.outbox };
    }
    /** Drops the connection and opens another, for example after a network change. */
    reconnect() {
        this.parts.connection.reconnect();
    }
    close() {
        const { connection, http, timers } = this.parts;
        this.unsubscribe?.();
        this.storedChats?.store();
        timers.stop();
        http.close();
        connection.close();
    }
    /** Closes the client, and deletes the user's chats and unsent messages from the storage. */
    async logOut() {
        this.close();
        await Promise.all([this.parts.outbox.erase(), this.storedChats?.erase()]);
    }
    /** Stored messages go first, but a broken storage must not keep the client offline. */
    async start() {
        const { app, connection, outbox } = this.parts;
        await withTimeout(() => Promise.allSettled([outbox.load(), this.storedChats?.load()])).catch(() => undefined);
        app.changed();
        await connection.stayConnected();
    }
    onStatus(status) {
        this.parts.app.changed();
        if (status !== 'online')
            return;
        void this.sync();
        this.sender.flushAll();
        void this.sender.takeOver();
    }
    onRecv(recv) {
        this.parts.app.received(recv);
        if (!recv.header?.syncOnce)
            this.typists.stopped(chatOfRecv(recv), recv.fromUid ?? '');
        if (recv.setting?.stream)
            this.streams.started(recv);
        this.pushes.receive(recv);
    }
    onEvent(type, data) {
        // A stream event can have any type.
        if ('client_msg_no' in data && type !== 'message_updated')
            this.streams.receive(type, data);
        else if (type === 'message_changes')
            this.changes.receive(data);
        else if (type === 'members_changed')
            this.changes.receiveMembers(data);
        else if (type === 'typing')
            this.typists.started(data);
        // Sent instead of `message_changes` while the cluster is being upgraded from 0.5.0.
        else if (type === 'message_updated')
            this.syncer.applyPush(() => this.syncer.syncCached(data));
    }
    end(reason) {
        if (this.status === 'closed')
            return;
        this.close();
        this.parts.app.ended(reason);
    }
}
// `ClientStorage` for browsers.
const OBJECT_STORE = 'records';
/** Strings in IndexedDB. */
class IndexedStrings {
    constructor(name) {
        this.name = name;
    }
    /** Resolves once the transaction has committed. */
    async run(mode, operation) {
        const transaction = await this.begin(mode);
        const request = operation(transaction.objectStore(OBJECT_STORE));
        // A reload aborts a transaction that waits to commit by itself.
        transaction.commit();
        return new Promise((resolve, reject) => {
            transaction.oncomplete = () => resolve(request.result);
            transaction.onabort = () => reject(transaction.error);
        });
    }
    async begin(mode) {
        try {
            return (await (this.database ??= this.open())).transaction(OBJECT_STORE, mode);
        }
        catch {
            // The browser can close a connection at any time.
            return (await (this.database = this.open())).transaction(OBJECT_STORE, mode);
        }
    }
    open() {
        return new Promise((resolve, reject) => {
            const request = indexedDB.open(this.name);
            request.onupgradeneeded = () => request.result.createObjectStore(OBJECT_STORE);
            request.onerror = () => reject(request.error);
            request.onsuccess = () => {
                request.result.onversionchange = () => request.result.close();
                resolve(request.result);
            };
        });
    }
}
/** Returns nothing if `localStorage` is full or forbidden. */
function tryLocal(operation) {
    try {
        return operation(localStorage);
    }
    catch {
        return undefined;
    }
}
/**
 * Keeps queued messages in `localStorage`, because only its writes finish before a reload. Those that do not fit, and the chats,
 * go to IndexedDB. Clients with the same `name` and user share their outbox.
 */
export function browserStorage(name = 'jindou') {
    const indexed = new IndexedStrings(name);
    const localPrefix = `${name}:`;
    // iOS has it from 15.4 on. Without it, a tab learns of a message in IndexedDB when it next connects.
    const openChannel = () => (typeof BroadcastChannel === 'undefined' ? undefined : new BroadcastChannel(localPrefix));
    /** `localStorage` notifies the other tabs by itself. */
    async function writeIndexed(key, operation) {
        await indexed.run('readwrite', operation);
        if (!key.startsWith(OUTBOX_PREFIX))
            return;
        const channel = openChannel();
        channel?.postMessage(key);
        channel?.close();
    }
    return {
        async getAllKeys() {
            const localKeys = (tryLocal(Object.keys) ?? []).filter((key) => key.startsWith(localPrefix)).map((key) => key.slice(localPrefix.length));
            const indexedKeys = await indexed.run('readonly', (store) => store.getAllKeys()).catch(() => []);
            return [...new Set([...localKeys, ...indexedKeys.map(String)])];
        },
        async getItem(key) {
            const value = tryLocal((local) => local.getItem(localPrefix + key)) ?? (await indexed.run('readonly', (store) => store.get(key)).catch(() => null));
            return value ?? null;
        },
        async setItem(key, value) {
            const isStored = key.startsWith(OUTBOX_PREFIX) && tryLocal((local) => {
                local.setItem(localPrefix + key, value);
                return true;
            });
            if (isStored)
                return;
            await writeIndexed(key, (store) => store.put(value, key));
            tryLocal((local) => local.removeItem(localPrefix + key));
        },
        async removeItem(key) {
            tryLocal((local) => local.removeItem(localPrefix + key));
            await writeIndexed(key, (store) => store.delete(key));
        },
        subscribe(listener) {
            const onStorage = ({ key }) => key?.startsWith(localPrefix) && listener(key.slice(localPrefix.length));
            const channel = openChannel();
            channel?.addEventListener('message', ({ data }) => listener(String(data)));
            addEventListener('storage', onStorage);
            return () => {
                channel?.close();
                removeEventListener('storage', onStorage);
            };
        },
    };
}
