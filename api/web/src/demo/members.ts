// The member list of the open group, in the server's order.

import { type Member, type MemberPage, RequestError, type SyncClient } from '../client/sync';
import { named } from './api';
import type { Chat } from './chats';
import { explain } from './errors';
import { Tasks } from './tasks';

/** The members in one page. */
const PAGE = 20;

export class Members {
  list: Member[] = [];
  /** Unknown until the first page has arrived. */
  total: number | undefined;
  hasMore = false;
  /** Why the list may be outdated. */
  error = '';
  private pageCount = 1;
  private readonly tasks: Tasks;

  constructor(private readonly client: SyncClient, readonly group: Chat, changed: () => void) {
    this.tasks = new Tasks(changed);
    this.refresh();
  }

  /** Reloads every page that is shown, because a change shifts members between pages. */
  refresh(): void {
    void this.tasks.run('members', () => this.load());
  }

  showMore(): void {
    this.pageCount += 1;
    this.refresh();
  }

  private async load(): Promise<void> {
    const list: Member[] = [];
    let page: MemberPage;
    try {
      do {
        page = await this.client.members(named(this.group), { after: list.at(-1)?.uid, limit: PAGE });
        list.push(...page.members);
      } while (page.more && list.length < this.pageCount * PAGE);
      Object.assign(this, { list, total: page.total, hasMore: page.more, error: '' });
    } catch (error) {
      if (error instanceof RequestError && error.isTemporary) this.error = explain(error);
      else Object.assign(this, { list: [], total: undefined, hasMore: false, error: explain(error) });
    }
  }
}
