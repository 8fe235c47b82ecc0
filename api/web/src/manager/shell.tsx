// What is around every page: the way to the others, and who is logged in.

import type { FunctionComponent } from 'preact';
import { useEffect, useRef, useState } from 'preact/hooks';
import { language } from '../shared/language';
import { isGuest, login, logOut } from './api';
import { AuditPage } from './pages/audit';
import { BackupsPage } from './pages/backups';
import { BindingsPage } from './pages/bindings';
import { ChannelsPage, LedChannelsPage } from './pages/channels';
import { ConfigPage } from './pages/config';
import { ConnectionsPage } from './pages/connections';
import { ConversationsPage } from './pages/conversations';
import { DevicesPage } from './pages/devices';
import { LogPage } from './pages/log';
import { MessagesPage } from './pages/messages';
import { AppMonitorPage, ClusterMonitorPage, SystemMonitorPage } from './pages/monitor';
import { NodesPage } from './pages/nodes';
import { NothingPage } from './pages/not-found';
import { OverviewPage } from './pages/overview';
import { PluginsPage } from './pages/plugins';
import { RoomsPage } from './pages/rooms';
import { SlotsPage } from './pages/slots';
import { StoragePage } from './pages/storage';
import { StressPage } from './pages/stress';
import { TagsPage } from './pages/tags';
import { TracePage } from './pages/trace';
import { UsersPage } from './pages/users';
import { WarningsPage } from './pages/warnings';
import { WhyPage } from './pages/why';
import { at, go, path } from './router';
import { ActDialog, Told } from './ui/act';
import { RestrictedPage } from './ui/guest';
import { type Theme, theme } from './ui/theme';
import { t } from './words';

type Entry = [path: string, name: string, page: FunctionComponent];

/** The menu: groups of pages, at v2's addresses where v2 has them. */
const menu = (): [string, Entry[]][] => [
  ['', [
    ['/', t('Overview'), OverviewPage],
    ['/why', t('Send check'), WhyPage],
    ['/monitor/trace', t('Message trace'), TracePage],
  ]],
  [t('Data'), [
    ['/data/connection', t('Connections'), ConnectionsPage],
    ['/data/user', t('Users'), UsersPage],
    ['/data/device', t('Devices'), DevicesPage],
    ['/data/channel', t('Channels'), ChannelsPage],
    ['/data/room', t('Rooms'), RoomsPage],
    ['/data/message', t('Messages'), MessagesPage],
    ['/data/conversation', t('Conversations'), ConversationsPage],
    ['/data/tag', t('Recipients'), TagsPage],
    ['/data/plugin', t('Plugins'), PluginsPage],
    ['/data/ai', t('Plugin bindings'), BindingsPage],
  ]],
  [t('Cluster'), [
    ['/cluster/nodes', t('Nodes'), NodesPage],
    ['/cluster/slots', t('Slots'), SlotsPage],
    ['/cluster/channels', t('Channels by node'), LedChannelsPage],
    ['/cluster/storage', t('Storage'), StoragePage],
    ['/cluster/backups', t('Backups'), BackupsPage],
    ['/cluster/config', t('Settings'), ConfigPage],
    ['/monitor/logs', t('Log warnings'), WarningsPage],
    ['/audit', t('Audit log'), AuditPage],
  ]],
  [t('Charts'), [
    ['/monitor/app', t('Users and messages'), AppMonitorPage],
    ['/monitor/cluster', t('Replication'), ClusterMonitorPage],
    ['/monitor/system', t('Machines'), SystemMonitorPage],
    ['/monitor/tester', t('Load test'), StressPage],
  ]],
];

/** Pages that others lead to. */
const hidden: Entry[] = [
  ['/cluster/log', '', LogPage],
];

/** The pages whose routes are on the server's list for guests. */
const FOR_GUESTS = ['/', '/cluster/nodes', '/cluster/slots', '/monitor/app', '/monitor/cluster', '/monitor/system'];
const isRestricted = (address: string): boolean => isGuest.value && !FOR_GUESTS.includes(address);

const groups = menu();
const entries = [...groups.flatMap(([, pages]) => pages), ...hidden];

function Choices() {
  const pick = (name: string, value: string, set: (value: string) => void, options: [string, string][]) => (
    <select aria-label={name} title={name} value={value} onChange={(event) => set(event.currentTarget.value)}>
      {options.map(([value, text]) => <option key={value} value={value}>{text}</option>)}
    </select>
  );
  const speak = (wanted: string) => {
    localStorage.setItem('language', wanted);
    location.reload();
  };
  return (
    <div class="choices">
      {pick(t('Theme'), theme.value, (value) => (theme.value = value as Theme), [['', t('automatic')], ['light', t('light')], ['dark', t('dark')]])}
      {pick(t('Language'), language, speak, [['en', 'English'], ['zh', '中文']])}
    </div>
  );
}

/** Jumps to a page by some letters of its name: `/` or Ctrl K puts the cursor there. */
function Jump() {
  const field = useRef<HTMLInputElement>(null);
  useEffect(() => {
    const onKey = (event: KeyboardEvent) => {
      const isTyping = (event.target as Element).matches?.('input, select, textarea');
      const isWanted = (event.key === '/' && !isTyping) || (event.key === 'k' && (event.ctrlKey || event.metaKey));
      if (!isWanted) return;
      event.preventDefault();
      field.current?.focus();
      field.current?.select();
    };
    addEventListener('keydown', onKey);
    return () => removeEventListener('keydown', onKey);
  }, []);
  const jump = (event: Event) => {
    event.preventDefault();
    const wanted = field.current?.value.trim() ?? '';
    if (!wanted) return;
    const page = entries.find(([, name]) => name.toLowerCase() === wanted.toLowerCase());
    go(page ? at(page[0]) : at('/data/user', { uid: wanted, open: wanted }));
    if (field.current) field.current.value = '';
    field.current?.blur();
  };
  return (
    <form class="jump" role="search" onSubmit={jump}>
      <input ref={field} list="pages" placeholder={t('Find a user or page')} aria-label={t('Find a user or page')} title={t('Press / to search')} autocomplete="off" spellcheck={false} />
      <kbd aria-hidden="true">/</kbd>
      <datalist id="pages">{groups.flatMap(([, pages]) => pages).map(([address, name]) => <option key={address} value={name} />)}</datalist>
    </form>
  );
}

export function Shell() {
  const [isOpen, setOpen] = useState(false);
  const here = path.value;
  useEffect(() => setOpen(false), [here]);
  const entry = entries.find(([address]) => address === here);
  const Shown = entry?.[2] ?? NothingPage;
  return (
    <div class={`shell ${isOpen ? 'menu-open' : ''}`}>
      <a class="skip" href="#main">{t('Skip to content')}</a>
      <header class="bar">
        <a class="brand" href={at('/')}><img src="/web/icon.svg" alt="" width="20" height="20" />Jindou</a>
        <button type="button" aria-expanded={isOpen} aria-controls="menu" onClick={() => setOpen(!isOpen)}>{t('Menu')}</button>
      </header>
      <nav id="menu" aria-label={t('Pages')} onClick={(event) => (event.target as Element).closest('a') && setOpen(false)}>
        <a class="brand" href={at('/')}><img src="/web/icon.svg" alt="" width="20" height="20" />Jindou</a>
        <Jump />
        {groups.map(([title, pages]) => (
          <section key={title}>
            {title && <h2>{title}</h2>}
            {pages.map(([address, name]) => <a key={address} href={at(address)} class={isRestricted(address) ? 'restricted' : undefined} aria-current={address === here ? 'page' : undefined}>{name}</a>)}
          </section>
        ))}
        <footer>
          <p><strong>{login.value?.username}</strong> <button type="button" class="quiet" onClick={() => void logOut()}>{t('Log out')}</button></p>
          <Choices />
        </footer>
      </nav>
      <main id="main" tabIndex={-1}>
        {entry && isRestricted(here) ? <RestrictedPage title={entry[1] || t('Log')} /> : <Shown key={here} />}
      </main>
      <ActDialog />
      <Told />
    </div>
  );
}
