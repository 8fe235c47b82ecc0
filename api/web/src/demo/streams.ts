// Messages whose text comes in events. While every event is heard they are put together here; otherwise, after a
// lost connection or on a page that was opened late, the history is asked at each event.

import type { EventNotification } from 'easyjssdk';
import { type Api, PERSON } from './api';
import { change, type Chat, type Chats, type Line, lineOf } from './chats';

const MAIN = 'main';

type Data = {
  client_msg_no: string;
  channel_id: string;
  channel_type: number;
  from_uid: string;
  event_key?: string;
  payload?: { kind?: string; delta?: string; text?: string };
};

/** The line after an event. */
function after(line: Line, type: string, payload: Data['payload']): Line {
  const text = line.content.kind === 'text' ? line.content.text : '';
  switch (type) {
    case 'stream.delta':
      return { ...line, content: { kind: 'text', text: text + (payload?.delta ?? '') } };
    case 'stream.snapshot':
      return { ...line, content: { kind: 'text', text: payload?.text ?? text } };
    case 'stream.close':
    case 'stream.error':
    case 'stream.cancel':
    case 'stream.finish': {
      const { stream: _, ...rest } = line;
      return rest;
    }
    default:
      return line;
  }
}

export class Streams {
  /** Lines that are asked for; true: once more after that. */
  private readonly asking = new Map<string, boolean>();

  constructor(private readonly api: Api, private readonly chats: Chats, private readonly changed: () => void) {}

  heard({ type, data }: EventNotification): void {
    const { client_msg_no, channel_id, channel_type, from_uid, event_key = MAIN, payload } = data as Data;
    // In a chat of two the event names the one to whom it was sent.
    const id = channel_type === PERSON && from_uid !== this.api.uid ? from_uid : channel_id;
    const chat = this.chats.find({ id, type: channel_type });
    if (!chat || event_key !== MAIN) return;
    let isPartial = false;
    change(chat, client_msg_no, (line) => {
      isPartial = line.stream === 'partial';
      return line.stream === 'whole' ? after(line, type, payload) : line;
    });
    if (isPartial) void this.ask(chat, client_msg_no);
    else this.changed();
  }

  /** Asks again for what was still being written when the history was read. */
  async catchUp(chat: Chat): Promise<void> {
    const partial = chat.lines.filter((line) => line.stream === 'partial');
    await Promise.all(partial.map((line) => this.ask(chat, line.clientNo)));
  }

  private async ask(chat: Chat, clientNo: string): Promise<void> {
    if (this.asking.has(clientNo)) return void this.asking.set(clientNo, true);
    const seq = [...chat.lines, chat.newest].find((line) => line?.clientNo === clientNo)?.seq;
    if (!seq) return;
    try {
      do {
        this.asking.set(clientNo, false);
        const [stored] = await this.api.history(chat, seq + 1, 1);
        if (stored) change(chat, clientNo, () => lineOf(stored));
        this.changed();
      } while (this.asking.get(clientNo));
    } catch {
      // The next event asks again, or the next connection.
    } finally {
      this.asking.delete(clientNo);
    }
  }
}
