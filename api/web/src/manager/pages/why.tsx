// Why can't this user send? The node runs the real rules; the first that refuses is the answer.

import { withQuery } from '../api';
import { useAsk } from '../ask';
import { param } from '../router';
import { ActButton } from '../ui/act';
import { channelTypes } from '../ui/channels';
import { Page, PickFilter, TextFilter, Trouble } from '../ui/parts';
import { t } from '../words';

type Fix = { path: string; body: unknown; right: string };
type Check = { rule: string; ok: boolean | null; reason: number; fix: Fix | null };
type Answer = { allowed: boolean; checks: Check[] };

const GROUP = '2';

/** A rule as a question, and what to say when it refuses. */
function ruleText(rule: string): [string, string] {
  const rules: Record<string, [string, string]> = {
    connected: [t('Is the user connected?'), t('The user is not connected.')],
    login_ban: [t('Is the user allowed to log in?'), t('The user is banned from logging in.')],
    send_ban: [t('Is the user allowed to send?'), t('The user is muted.')],
    channel_exists: [t('Does the channel exist?'), t('The channel does not exist.')],
    channel_banned: [t('Is the channel free of bans?'), t('The channel is banned.')],
    disbanded: [t('Is the channel active (not disbanded)?'), t('The channel has been disbanded.')],
    denylist: [t('Does the deny list permit the user?'), t('The user is on the deny list.')],
    allowlist: [t('Does the allow list permit the user?'), t('The user is not on the allow list.')],
    member: [t('Does the membership rule permit the user?'), t('The user is not a member of the channel.')],
    other: [t('Do all other rules permit the send?'), t('Another rule rejects the send.')],
  };
  return rules[rule] ?? [rule.replaceAll('_', ' '), t('Rejected by rule {0}.', rule)];
}

/** Being offline is not a failure, so the node reports it like a skipped check. */
function resultText({ rule, ok }: Check): string {
  if (ok === null) return rule === 'connected' ? t('offline') : t('not checked');
  return ok ? t('yes') : t('no');
}

function Checks({ answer, uid, channel }: { answer: Answer; uid: string; channel: string }) {
  const refusing = answer.checks.find(({ ok }) => ok === false);
  const title = answer.allowed ? t('{0} can send to {1}.', uid, channel) : refusing ? ruleText(refusing.rule)[1] : t('{0} cannot send to {1}.', uid, channel);
  return (
    <section class={`verdict ${answer.allowed ? 'good' : 'bad'}`} aria-live="polite">
      <h2>{title}</h2>
      {answer.allowed && <p>{t('If messages still do not arrive, check the client or trace the message by its ID.')}</p>}
      {refusing?.rule === 'channel_exists' && <p>{t('Check the channel ID and type. Channels are created by your backend.')}</p>}
      {refusing && <p>{refusing.rule === 'login_ban' ? t('The client receives reason code {0} when it connects.', refusing.reason) : t('The client receives reason code {0} in the SENDACK.', refusing.reason)}</p>}
      {refusing?.fix && (
        <p class="acts">
          <ActButton act={{
            title: t('Allow {0} to send to {1}', uid, channel),
            verb: t('Fix'),
            path: refusing.fix.path,
            body: refusing.fix.body,
            right: refusing.fix.right,
            isPlanned: true,
          }}>{t('Fix …')}</ActButton>
        </p>
      )}
      <ol class="checks">
        {answer.checks.map((check) => (
          <li key={check.rule} class={check.ok === null ? 'off' : check.ok ? 'good' : 'bad'}>
            {ruleText(check.rule)[0]} <span>{resultText(check)}</span>
          </li>
        ))}
      </ol>
    </section>
  );
}

/** Of one user and channel: what is known of others before must not stand under their names. */
function Asked({ path, uid, channel }: { path: string; uid: string; channel: string }) {
  const { data, problem } = useAsk<Answer>(path);
  return (
    <>
      <Trouble problem={problem} />
      {data && <Checks answer={data} uid={uid} channel={channel} />}
    </>
  );
}

export function WhyPage() {
  const [uid, channel_id] = [param('uid'), param('channel_id')];
  const path = withQuery('/manager/why', { uid, channel_id, channel_type: param('channel_type') || GROUP });
  const [, person = ['', ''], group = ['', ''], ...rest] = channelTypes();
  const filters = (
    <>
      <TextFilter name="uid" label={t('User')} wide />
      <PickFilter name="channel_type" label={t('sending to type')} options={[['', group[1]], person, ...rest]} />
      <TextFilter name="channel_id" label={t('Channel or peer')} wide />
    </>
  );
  return (
    <Page title={t('Check sending for this user')} note={t('Runs the send authorization checks and shows the first one that fails.')} filters={filters}>
      <div class="flow">
        {uid && channel_id ? <Asked key={path} path={path} uid={uid} channel={channel_id} /> : <p class="empty">{t('Enter a sender and a destination.')}</p>}
      </div>
    </Page>
  );
}
