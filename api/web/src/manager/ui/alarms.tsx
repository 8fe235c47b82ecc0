// Active and ended alarms.

import { fullMoment, moment, span } from '../format';
import { at } from '../router';
import { t } from '../words';
import { Empty, State } from './parts';

export type Alarm = { kind: string; critical: boolean; node_id: string | null; start: number; end: number | null; reported_by: string[] };

/** Further ended alarms are collapsed. */
const ENDED_SHOWN = 3;

/** An alarm's title, and the page with its details. */
export function describeAlarm({ kind, node_id }: Alarm): [title: string, page: string] {
  const node = node_id ?? '';
  const known: Record<string, [string, string]> = {
    node_unreachable: [t('Node {0} unreachable', node), '/cluster/nodes'],
    groups_unavailable: [t('Slots unavailable'), '/cluster/slots'],
    under_replicated: [t('Slots under-replicated'), '/cluster/slots'],
    replication_lag: [t('Replication lag on node {0}', node), '/monitor/cluster'],
    shard_unresponsive: [t('Shard not responding on node {0}', node), '/monitor/system'],
    disk_stalled: [t('Disk stalled on node {0}', node), '/monitor/cluster'],
    disk_filling: [t('Disk filling up on node {0}', node), '/cluster/storage'],
    disk_reserve: [t('Disk reserve reached on node {0}', node), '/cluster/storage'],
    writes_blocked: [t('Writes rejected for lack of disk space'), '/cluster/storage'],
    data_corrupt: [t('Corrupt data on node {0}', node), '/monitor/logs'],
    certificate_expiry: [t('Certificate expiring or expired on node {0}', node), '/monitor/logs'],
    certificate_rejected: [t('Certificate reload failing on node {0}', node), '/monitor/logs'],
    delivery_backlog: [t('Delivery backlog on node {0}', node), '/monitor/app'],
    overloaded: [t('Node {0} overloaded', node), '/monitor/app'],
    client_api_failing: [t('Client API failing on node {0}', node), '/monitor/app'],
    webhook_failing: [t('Webhooks failing on node {0}', node), '/monitor/logs'],
    hook_failing: [t('Moderation hook failing on node {0}', node), '/monitor/logs'],
    datasource_failing: [t('Datasource failing on node {0}', node), '/monitor/logs'],
    backup_failing: [t('Backups failing'), '/cluster/backups'],
    backup_loss: [t('Backup data lost'), '/cluster/backups'],
    backup_overdue: [t('Backup overdue'), '/cluster/backups'],
    archive_lag: [t('Continuous archiving behind'), '/cluster/backups'],
    clients_paused: [t('Clients are rejected until the restored erasures are done'), '/cluster/storage'],
    writes_paused: [t('Writes are rejected until the import has finished. To abandon it: {0}', 'jindou cluster unpause writes'), '/cluster/storage'],
    conversion_unfinished: [t('The conversion of WuKongIM data is unfinished. See the log.'), '/cluster/storage'],
    wukongim_files: [t('The old WuKongIM files still hold messages, which no erasure reaches. To delete them: {0}', 'jindou data delete-wukongim'), '/cluster/storage'],
    logins_paused: [t('Users cannot log in. Repeat recent removals, then run: {0}', 'jindou cluster unpause logins'), '/cluster/storage'],
    retention_paused: [t('Retention is paused after a restore. To resume: {0}', 'jindou cluster unpause retention'), '/cluster/storage'],
    integrations_paused: [t('This is a drill without integrations. To enable them: {0}', 'jindou cluster unpause integrations'), '/monitor/logs'],
  };
  return known[kind] ?? [`${kind} ${node}`, '/monitor/logs'];
}

function List({ alarms, now }: { alarms: Alarm[]; now: number }) {
  return (
    <ul class="alarms">
      {alarms.map((alarm) => {
        const { critical, node_id, start, end, reported_by } = alarm;
        const [title, page] = describeAlarm(alarm);
        return (
          <li key={`${title} ${start}`}>
            {end !== null ? <State is="off">{t('resolved')}</State> : critical ? <State is="bad">{t('critical')}</State> : <State is="busy">{t('warning')}</State>}
            <span>
              <a href={at(page)}>{title}</a>{' '}
              {reported_by.join() !== node_id && <small class="muted">{t('reported by {0}', reported_by.join(', '))}</small>}
            </span>
            <span>
              <time title={fullMoment(start)}>{moment(start)}</time> – {end === null ? t('ongoing') : <time title={fullMoment(end)}>{moment(end)}</time>}
              <span class="muted"> · {span(Math.round(((end ?? now) - start) / 1000))}</span>
            </span>
          </li>
        );
      })}
    </ul>
  );
}

/** `alarms` has the active ones first. */
export function Alarms({ alarms, now, isPartial }: { alarms: Alarm[]; now: number; isPartial: boolean }) {
  const active = alarms.filter(({ end }) => end === null).length;
  const older = alarms.slice(active + ENDED_SHOWN);
  return (
    <section class="block" aria-label={t('Alarms')}>
      <h2>{t('Alarms')}</h2>
      {active === 0 && <Empty isPartial={isPartial}>{t('No active alarms.')}</Empty>}
      <List alarms={alarms.slice(0, active + ENDED_SHOWN)} now={now} />
      {older.length > 0 && (
        <details>
          <summary>{t('{0} more', older.length)}</summary>
          <List alarms={older} now={now} />
        </details>
      )}
    </section>
  );
}
