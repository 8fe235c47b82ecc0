// Tags: who gets a channel's messages now. Ours follow the members at once, so one is made when it is asked for.

import { withQuery } from '../api';
import { useAsk } from '../ask';
import { count } from '../format';
import { param } from '../router';
import { channelTypes } from '../ui/channels';
import { NodeMark, Page, Part, PickFilter, TextFilter, Trouble, User } from '../ui/parts';
import { t } from '../words';

type Tag = { key: string; nodes: { leader_id: number; uids: string[] | null }[] };

const SHOWN_MAX = 200;
const GROUP = '2';

function Recipients({ path }: { path: string }) {
  const { data, problem } = useAsk<Tag>(path);
  return (
    <>
      <Trouble problem={problem} />
      {data?.nodes?.map(({ leader_id, uids }) => (
        <Part key={leader_id} title={<><NodeMark id={leader_id} /> <span class="muted">{count(uids?.length ?? 0)}</span></>}>
          <p class="row-of">{uids?.slice(0, SHOWN_MAX).map((uid) => <User key={uid} uid={uid} />)}{(uids?.length ?? 0) > SHOWN_MAX && ' …'}</p>
        </Part>
      ))}
    </>
  );
}

export function TagsPage() {
  const channel_id = param('channel_id');
  const path = withQuery('/tag', { channel_id, channel_type: param('channel_type') || GROUP });
  const filters = (
    <>
      <TextFilter name="channel_id" label={t('Channel')} />
      <PickFilter name="channel_type" label={t('Type')} options={[['', channelTypes()[2]?.[1] ?? ''], ...channelTypes().slice(1)]} />
    </>
  );
  return (
    <Page title={t('Recipients')} note={t('Current recipients of a channel, grouped by the node that tracks their presence.')} filters={filters}>
      <div class="flow">
        {channel_id ? <Recipients key={path} path={path} /> : <p class="empty">{t('Enter a channel above. Tags are not cached: recipients always reflect the current members.')}</p>}
      </div>
    </Page>
  );
}
