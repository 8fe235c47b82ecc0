// Acts, each with who, when, from where and what.

import { fullMoment, moment, span } from '../format';
import { isTimeout, said } from '../server-text';
import { t } from '../words';
import { Empty, State } from './parts';

export type AuditRow = { id: string; time: number; user: string; address: string; act: string; target: string; detail: string; ok: boolean; msg: string };

/** An act by its name in the list; the node may know more than this page. */
export function actName(act: string): string {
  const names: Record<string, string> = {
    slot_migrate: t('started a slot move'),
    slot_election: t('triggered a leader election'),
    node_add: t('added a node'),
    node_remove: t('started the removal of a node'),
    node_keep: t('cancelled a node removal'),
    node_drain: t('drained a node'),
    node_resume: t('resumed a node'),
    cluster_unpause: t('ended a pause after a restore'),
    node_replace: t('replaced a node'),
    node_confirm: t('confirmed a copied data directory'),
    cluster_recover: t('forced recovery from quorum loss'),
    conn_kick: t('kicked a connection'),
    conn_remove: t('closed a connection'),
    channel_ban: t('banned a channel'),
    channel_unban: t('unbanned a channel'),
    channel_disband: t('disbanded a channel'),
    channel_restore: t('restored a channel'),
    channel_join: t('added members'),
    channel_leave: t('removed members'),
    channel_deny: t('added users to a deny list'),
    channel_pardon: t('removed users from a deny list'),
    channel_allow: t('added users to an allow list'),
    channel_disallow: t('removed users from an allow list'),
    channel_empty: t('removed all members'),
    channel_pardon_all: t('emptied a deny list'),
    channel_disallow_all: t('emptied an allow list'),
    channel_trim: t('trimmed history'),
    channel_retention: t('set the retention policy'),
    cluster_retention: t('set the retention policy'),
    room_update: t('configured a room'),
    room_kick: t('kicked users from a room'),
    user_erase: t('started the erasure of a user'),
    user_ban: t('banned a user from logging in'),
    user_unban: t('unbanned a user'),
    user_mute: t('muted a user'),
    user_unmute: t('unmuted a user'),
    user_logout: t('logged out a user\'s devices'),
    plugin_bind: t('bound a user to a plugin'),
    plugin_unbind: t('unbound a user from a plugin'),
    plugin_uninstall: t('uninstalled a plugin'),
    plugin_install: t('installed a plugin'),
    plugin_restart: t('restarted a plugin'),
    plugin_configure: t('configured a plugin'),
    login_link: t('created a login link'),
    backup_begin: t('started a backup'),
    backup_end: t('finished a backup'),
    stress_add: t('added a load tester'),
    stress_remove: t('deleted a load tester'),
    stress_start: t('started a load test'),
    stress_stop: t('stopped a load test'),
  };
  return names[act] ?? act.replaceAll('_', ' ');
}

/** `slot 3` and the like, as nodes write it. */
function thing(text: string): string {
  const [, kind = '', name = ''] = /^(\w+) (.*)$/s.exec(text) ?? [];
  const names: Record<string, string> = {
    slot: t('Slot {0}', name),
    node: t('Node {0}', name),
    channel: t('Channel {0}', name),
    plugin: t('Plugin {0}', name),
    connection: t('Connection {0}', name),
    tester: t('Tester {0}', name),
  };
  return names[kind] ?? text;
}

/** What an act was done to, and how. Names of users stay as they are. */
export function objectOf({ act, target, detail }: AuditRow): [what: string, how: string] {
  const isUser = /^(user|conn|plugin_bind|plugin_unbind)/.test(act);
  const what = isUser ? target : target === 'cluster' ? t('the cluster') : thing(target);
  if (act === 'backup_end') return [target, detail.replace(/^backup /, '').replace(/^failed/, t('failed'))];
  if (act === 'room_update') return [what, detail.replace('secret set', t('secret set')).replace('secret removed', t('secret removed'))];
  if (act === 'room_kick') {
    const bar = (_: string, seconds: string, many?: string) => `${span(Number(seconds))}, ${many ? `${t('{0} users', many)}: ` : ''}`;
    return [what, detail.replace(/^(\d+) s, (?:(\d+) users: )?/, bar)];
  }
  const named = detail.replace(/^(\d+) users(?=: )/, (_, many: string) => t('{0} users', many));
  const how = act === 'slot_migrate' ? detail.replace(' to ', ' → ') : act.startsWith('channel') ? named : thing(detail);
  const phrases = new Map([
    ['user_erase keep messages', t('messages kept')],
    ['user_erase delete messages', t('messages deleted')],
    ['channel_retention inherit', t('cluster policy')],
  ]);
  return [what, phrases.get(`${act} ${detail}`) ?? how];
}

export const Outcome = ({ row }: { row: AuditRow }) => (row.ok ? <State is="good">{t('done')}</State> : <State is="bad">{said(row.msg) || t('failed')}</State>);

/** Precedes the sentence of an action that did not succeed, which would otherwise read as done. */
export function FailureMark({ row }: { row: AuditRow }) {
  if (row.ok) return null;
  return <>{isTimeout(row.msg) ? <State is="busy">{t('outcome unknown')}</State> : <State is="bad">{t('failed')}</State>} </>;
}

/** The newest few, as sentences. */
export function Audited({ rows }: { rows: AuditRow[] | null }) {
  if (!rows?.length) return <Empty isPartial={!rows}>{t('No admin actions recorded.')}</Empty>;
  return (
    <ul class="changes">
      {rows.map((row) => (
        <li key={row.id}>
          <p><FailureMark row={row} /><strong>{row.user}</strong> {actName(row.act)}: {objectOf(row).filter(Boolean).join(', ')}</p>
          <small><time title={fullMoment(row.time)}>{moment(row.time)}</time> · {row.address}{!row.ok && <> · <Outcome row={row} /></>}</small>
        </li>
      ))}
    </ul>
  );
}
