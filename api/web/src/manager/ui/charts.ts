// The charts of the monitor pages, and the samples that each draws.

import { bytes, count, microseconds, percent } from '../format';
import { t } from '../words';
import type { Chart } from './chart';

const rate = (value: number) => `${count(value)}/s`;
const timeRate = (value: number) => `${microseconds(value)}/s`;
const byteRate = (value: number) => `${bytes(value)}/s`;

/** Packets and bytes of a kind and its answer. */
function traffic(title: string, kinds: [string, string][]): Chart[] {
  const of = (unit: 'packets' | 'bytes') => kinds.map(([kind, name]): [string, string] => [`${kind}_${unit}`, name]);
  return [
    { title: t('{0}: packets', title), lines: of('packets'), format: rate, isSum: true },
    { title: t('{0}: bytes', title), lines: of('bytes'), format: byteRate, isSum: true, isBinary: true },
  ];
}

const one = (title: string, name: string, format: (value: number) => string): Chart => ({
  title,
  lines: [[name, '']],
  format,
  isBinary: format === bytes || format === byteRate,
});

export const appCharts = (): Chart[] => [
  one(t('Connections'), 'connections', count),
  one(t('Users online'), 'users', count),
  one(t('Devices online'), 'devices', count),
  one(t('Sends by clients and backends'), 'sends', rate),
  { title: t('Send latency'), lines: [['ack_p99_us', 'p99'], ['ack_p50_us', 'p50']], format: microseconds },
  ...traffic(t('Sent by clients'), [['send', 'SEND'], ['sendack', 'SENDACK']]),
  ...traffic(t('Delivered'), [['recv', 'RECV'], ['recvack', 'RECVACK']]),
  ...traffic(t('Logins'), [['conn', 'CONNECT'], ['connack', 'CONNACK']]),
  ...traffic(t('Heartbeats'), [['ping', 'PING'], ['pong', 'PONG']]),
  {
    title: t('Rejected'),
    lines: [['refused_sends', t('sends')], ['refused_logins', t('logins')], ['refused_connections', t('connections')], ['refused_busy', t('overloaded')]],
    format: rate,
    isSum: true,
  },
  one(t('Client API: connections'), 'client_api_connections', count),
  {
    title: t('Client API: requests'),
    lines: [['client_api_requests', t('all requests')], ['client_api_limited', t('rate limited (429)')], ['client_api_unavailable', t('unavailable (503)')]],
    format: rate,
    isSum: true,
  },
  one(t('Client API: latency (p99)'), 'client_api_p99_us', microseconds),
];

export const systemCharts = (): Chart[] => [
  one(t('CPU'), 'cpu_percent', percent),
  one(t('Memory'), 'memory', bytes),
  one(t('Free disk space'), 'disk_free', bytes),
  one(t('From other nodes'), 'intranet_in', byteRate),
  one(t('To other nodes'), 'intranet_out', byteRate),
  one(t('From clients'), 'extranet_in', byteRate),
  one(t('To clients'), 'extranet_out', byteRate),
  one(t('Open files'), 'open_files', count),
  one(t('Threads'), 'threads', count),
];

export const clusterCharts = (): Chart[] => [
  one(t('Entries proposed'), 'proposes', rate),
  one(t('… failed'), 'proposes_failed', rate),
  one(t('… within 500 ms'), 'proposes_under_500ms', rate),
  one(t('… over 500 ms'), 'proposes_over_500ms', rate),
  one(t('Commit latency (p99)'), 'commit_p99_us', microseconds),
  one(t('Fsync latency (p99)'), 'fsync_p99_us', microseconds),
  one(t('CPU throttling'), 'cpu_throttled_us', timeRate),
  one(t('Run-queue delay'), 'cpu_wait_us', timeRate),
  one(t('Replication lag (entries)'), 'lag_entries', count),
  one(t('Queue depth'), 'queue_depth', count),
  one(t('Packets from other nodes'), 'cluster_in_packets', rate),
  one(t('Packets to other nodes'), 'cluster_out_packets', rate),
  one(t('Bytes from other nodes'), 'cluster_in_bytes', byteRate),
  one(t('Bytes to other nodes'), 'cluster_out_bytes', byteRate),
  one(t('Raft packets received'), 'raft_in_packets', rate),
  one(t('Raft packets sent'), 'raft_out_packets', rate),
  one(t('Raft bytes received'), 'raft_in_bytes', byteRate),
  one(t('Raft bytes sent'), 'raft_out_bytes', byteRate),
  one(t('Channels in memory'), 'channels_active', count),
];
