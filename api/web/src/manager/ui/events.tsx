// What a streamed message was made of.

import { useEffect, useState } from 'preact/hooks';
import { call, type Problem } from '../api';
import { t } from '../words';
import { Trouble } from './parts';

type Event = { msg_event_seq: number; event_id: string; event_key: string; event_type: string; payload: unknown };
type Stream = { channel_id: string; channel_type: number; client_msg_no: string; from_uid: string };

const LIMIT = 50;

export function Events({ message }: { message: Stream }) {
  const [events, setEvents] = useState<Event[]>();
  const [problem, setProblem] = useState<Problem>();
  useEffect(() => {
    const { channel_id, channel_type, client_msg_no, from_uid } = message;
    const body = { channel_id, channel_type, client_msg_no, from_uid, event_key: '', from_msg_event_seq: 0, limit: LIMIT, include_private: 1 };
    call<{ data: { events: Event[] | null } }>('/cluster/message/eventsync', { body }).then(({ data }) => setEvents(data.events ?? []), setProblem);
  }, [message.client_msg_no]);
  if (problem) return <Trouble problem={problem} />;
  if (events?.length === 0) return <p class="empty">{t('No stored events.')}</p>;
  return <ol class="plain">{events?.map((event) => <li key={event.msg_event_seq}>{event.event_type} <span class="muted code">{JSON.stringify(event.payload)}</span></li>)}</ol>;
}
