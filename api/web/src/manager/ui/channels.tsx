// Kinds of channels, and how person channels are written.

import { at } from '../router';
import { t } from '../words';

export const PERSON = 1;
export const LIVE = 9;

/** Kinds by their numbers in the protocol. */
export function channelType(type: number): string {
  const names = ['', t('person'), t('group'), t('customer service'), t('community'), t('community topic'), t('info'), t('data'), t('temporary'), t('live'), t('visitors'), t('agent'), t('agent group')];
  return names[type] || String(type);
}

export const channelTypes = (): [string, string][] => [['', t('all')], ...Array.from({ length: 12 }, (_, place): [string, string] => [String(place + 1), channelType(place + 1)])];

/** The lines of a channel's name in a table: a person channel may wrap between its users. */
export const channelIds = ({ channel_id, channel_type }: { channel_id: string; channel_type: number }): string[] => (
  channel_type === PERSON ? channel_id.replace('@', ' ↔@').split('@') : [channel_id]
);

/** A channel by its stored id: of persons that is `a@b`. */
export function ChannelLink({ id, type }: { id: string; type: number }) {
  const name = type === PERSON ? id.replace('@', ' ↔ ') : id;
  return <a href={at('/data/channel', { channel_id: id, channel_type: type, open: `${type}/${id}` })}>{name}</a>;
}
