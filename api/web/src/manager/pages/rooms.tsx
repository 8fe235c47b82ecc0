// Rooms: those with the most viewers, and any room by its ID.

import { useMemo } from 'preact/hooks';
import { withQuery } from '../api';
import { useAsk } from '../ask';
import { count } from '../format';
import { at, param } from '../router';
import { LIVE } from '../ui/channels';
import { Facts, Gaps, Page, Panel, Part, State, TextFilter, Trouble } from '../ui/parts';
import { KickForm, type RoomSettings, SettingsForm } from '../ui/room-forms';
import { type Column, Table } from '../ui/table';
import { t } from '../words';

type Row = { channel_id: string; viewers: number };
type Room = Row & RoomSettings & { bars: number; closed: number };

const EVERY_MS = 3000;

const columns = (): Column<Row>[] => [
  { title: t('Room'), ids: ({ channel_id }) => [channel_id], cell: ({ channel_id }) => channel_id },
  { title: t('Viewers'), width: 120, isNumber: true, cell: ({ viewers }) => count(viewers) },
];

function Status({ room }: { room: Room }) {
  const channel = { channel_id: room.channel_id, channel_type: LIVE };
  return (
    <>
      <Facts of={[
        [t('State'), room.closed ? <State is="off">{t('closed')}</State> : <State is="good">{t('open')}</State>],
        [t('Viewers'), count(room.viewers)],
        [t('Barred users'), count(room.bars)],
        [t('Ticket required'), room.has_secret ? t('yes') : t('no')],
      ]} />
      {room.closed > 0 && <p class="muted">{t('To reopen this room, restore its channel.')}</p>}
      <p class="links">
        <a href={at('/data/channel', { ...channel, open: `${LIVE}/${room.channel_id}` })}>{t('Channel')}</a>
        <a href={at('/data/message', channel)}>{t('Messages')}</a>
      </p>
    </>
  );
}

function Details({ id }: { id: string }) {
  const { data, problem } = useAsk<Room>(withQuery('/manager/room', { channel_id: id }), EVERY_MS);
  const isMissing = problem?.code === 'room_not_found';
  const room = isMissing ? undefined : data;
  return (
    <Panel title={id}>
      {isMissing ? <p class="muted">{t('This room does not exist yet.')}</p> : <Trouble problem={problem} />}
      {room && <Status room={room} />}
      {(room || isMissing) && <Part title={t('Settings')}><SettingsForm id={id} saved={room} /></Part>}
      {room && <Part title={t('Kick viewers')}><KickForm id={id} /></Part>}
    </Panel>
  );
}

export function RoomsPage() {
  const { data, problem, isBusy } = useAsk<{ data: Row[]; complete: boolean }>('/manager/rooms', EVERY_MS);
  const shown = useMemo(columns, []);
  const open = param('open');
  return (
    <Page title={t('Rooms')} note={t('The rooms with the most viewers. Enter an ID to open or create any room.')} filters={<TextFilter name="open" label={t('Room ID')} wide />}>
      <Trouble problem={problem} />
      <Gaps errors={data?.complete === false ? [t('Some Raft groups did not respond.')] : []} />
      <div class="split">
        <Table label={t('Rooms')} columns={shown} rows={data?.data ?? []} keyOf={({ channel_id }) => channel_id} opens scrolls isBusy={isBusy && !data && !problem} isPartial={!!problem || !data?.complete} empty={t('No room has viewers.')} />
        {open && <Details key={open} id={open} />}
      </div>
    </Page>
  );
}
