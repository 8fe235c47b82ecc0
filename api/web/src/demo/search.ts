// Message search (docs/develop/search.md): the query, its results and the cursor to older ones.

import { payloadOf, streamTextOf } from '../client/sync';
import { type Address, type Api, type Found, LIVE } from './api';
import { textOf } from './content';
import { explain } from './errors';
import { checkQuery } from './limits';
import { Tasks } from './tasks';

/** The delay between the last keystroke and the request. */
const TYPING_MS = 250;
/** A page can be empty although it has a cursor. This many are requested before the user has to ask for more. */
const EMPTY_PAGES_MAX = 5;
/** Characters that are shown before the first match. */
const LEAD_MAX = 12;
const ENTITIES: Record<string, string> = { amp: '&', lt: '<', gt: '>', quot: '"', '#34': '"', '#39': "'", '#x27': "'" };

/** `parts` is plain text: every second part is a match. */
export type Result = { id: string; chat: Address; seq: number; from: string; time: number; parts: string[] };

/** Splits highlighted HTML into plain text, so that nothing from the server is ever parsed as markup. */
function partsOf(html: string): string[] {
  const unescape = (part: string) => part.replace(/&(#?\w+);/g, (entity, name: string) => (Object.hasOwn(ENTITIES, name) && ENTITIES[name]) || entity);
  return html.split(/<\/?mark>/).map(unescape);
}

/** The server does not highlight a stream's text, so it is split at the query's terms. */
function streamPartsOf(text: string, query: string): string[] {
  const terms = query.trim().split(/\s+/).map((term) => term.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&'));
  return text.split(new RegExp(`(${terms.join('|')})`, 'iu'));
}

function shortenLead([lead = '', ...rest]: string[]): string[] {
  const characters = [...lead];
  return [rest.length && characters.length > LEAD_MAX ? `…${characters.slice(-LEAD_MAX).join('')}` : lead, ...rest];
}

function resultOf(found: Found, query: string): Result {
  const { message_idstr: id, message_seq: seq, from_uid: from, timestamp: time } = found;
  const parts = shortenLead(found.stream_data ? streamPartsOf(streamTextOf(found), query) : partsOf(textOf(payloadOf(found).content)));
  return { id, chat: { id: found.channel_id, type: found.channel_type }, seq, from, time, parts };
}

export class Search {
  isOpen = false;
  query = '';
  results: Result[] = [];
  /** Empty before the first page and after the last. */
  cursor = '';
  isBusy = false;
  error = '';
  /** Increases with every change of the query, so that late responses are dropped. */
  private generation = 0;
  private timer: number | undefined;
  /** The server limits a user's concurrent searches, so they run one at a time. */
  private readonly tasks: Tasks;

  constructor(private readonly api: Api, private readonly changed: () => void) {
    this.tasks = new Tasks(changed);
  }

  open(): void {
    this.isOpen = true;
    this.changed();
  }

  close(): void {
    this.isOpen = false;
    this.type('');
  }

  type(query: string): void {
    clearTimeout(this.timer);
    const isBusy = query.trim() !== '' && !checkQuery(query);
    Object.assign(this, { query, results: [], cursor: '', error: '', isBusy, generation: this.generation + 1 });
    this.timer = window.setTimeout(() => void this.tasks.run('search', () => this.load()), TYPING_MS);
    this.changed();
  }

  /** Drops a chat's results that were removed after they were found. */
  drop({ id, type }: Address, isRemoved: (seq: number) => boolean): void {
    this.results = this.results.filter(({ chat, seq }) => chat.id !== id || chat.type !== type || !isRemoved(seq));
  }

  /** Loads the next page. */
  more(): void {
    if (this.isBusy) return;
    Object.assign(this, { isBusy: true, error: '' });
    void this.tasks.run('search', () => this.load());
    this.changed();
  }

  private async load(): Promise<void> {
    if (!this.isBusy) return;
    const { generation, query } = this;
    const count = this.results.length;
    try {
      for (let pages = 0; pages < EMPTY_PAGES_MAX; pages += 1) {
        const { messages, next_cursor } = await this.api.search(query, this.cursor);
        if (generation !== this.generation) return;
        // A room has no history view.
        this.results.push(...messages.filter(({ channel_type }) => channel_type !== LIVE).map((found) => resultOf(found, query)));
        this.cursor = next_cursor;
        if (!next_cursor || this.results.length > count) break;
      }
    } catch (error) {
      if (generation !== this.generation) return;
      this.error = explain(error);
    }
    this.isBusy = false;
  }
}
