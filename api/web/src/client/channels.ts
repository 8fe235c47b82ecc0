// The names of chats. `/sync`, pushes and SEND each have their own.

import type { Channel, Recv } from './types';

export const PERSON = 1;
export const GROUP = 2;
export const AGENT = 11;
const SYSTEM_UID = '____system';
/** The longest string of the binary protocol. A much longer ID would exceed the size of a request. */
const ID_LENGTH_MAX = 32_767;

export const keyOf = (channel: Channel): string => `${channel.channel_type}/${channel.channel_id}`;

export const channelOf = ({ channel_id, channel_type }: Channel): Channel => ({ channel_id, channel_type });

/** One invalid channel would fail a whole sync. */
export function isValidChannel({ channel_id: id, channel_type: type }: Channel): boolean {
  const isValidId = typeof id === 'string' && id.length <= ID_LENGTH_MAX && /\P{White_Space}/u.test(id) && !/\p{Surrogate}/u.test(id);
  return isValidId && Number.isInteger(type) && type >= 1 && type <= 255;
}

/** The chat of a RECV or stream event, which omits an agent chat's sender, and the system account. */
export function chatOfPush({ channel_id: id, channel_type }: Channel, sender = ''): Channel {
  if (channel_type === PERSON) return { channel_id: id || SYSTEM_UID, channel_type };
  return { channel_id: channel_type === AGENT ? `${sender || SYSTEM_UID}@${id}` : id, channel_type };
}

export const chatOfRecv = ({ channelId = '', channelType, fromUid }: Recv): Channel =>
  chatOfPush({ channel_id: channelId, channel_type: channelType }, fromUid);

/** SEND names an agent chat by the other party: for Ann, `ann@bot` and `bot@ann` are both `bot`. */
export function sendAddress({ channel_id: id, channel_type }: Channel, uid: string): string {
  const parties = channel_type === AGENT ? id.split('@') : [];
  return (parties.length === 2 && parties[1 - parties.indexOf(uid)]) || id;
}

/** The chat that will hold what the user sends to a channel. */
export function chatOfSend(channel: Channel, uid: string): Channel {
  if (channel.channel_type !== AGENT || !isValidChannel(channel)) return channelOf(channel);
  return { channel_id: `${uid}@${sendAddress(channel, uid)}`, channel_type: AGENT };
}
