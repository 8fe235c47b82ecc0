// Recommended changes to the configuration.

import { nodes } from '../nodes';
import { at } from '../router';
import { t } from '../words';
import { Empty, NodeMark } from './parts';

export type Advice = { kind: string; subject: string; node_ids: string[] };

/** Further advice is collapsed. */
const SHOWN = 3;

function risk(key: string): string {
  const risks: Record<string, string> = {
    managerToken: t('The HTTP API serves private addresses without authentication.'),
    'jwt.secret': t('The signing key is public, so logins can be forged.'),
    'jwt.previousSecret': t('The signing key is public, so logins can be forged.'),
    tokenAuthOn: t('Clients can log in as any user.'),
    'customerService.visitorsOn': t('Visitors can log in without a token.'),
    clientCommands: t('Clients can send any command to other users.'),
    corsOrigins: t('Any website can call the HTTP API.'),
    clientTls: t('Client connections do not use TLS.'),
    disableEncryption: t('Payload encryption is disabled.'),
    'plugin.uploadOn': t('Operators can upload and run programs.'),
  };
  return risks[key] ?? t('This value is insecure in production.');
}

function explanation({ kind, subject }: Advice): string {
  const texts: Record<string, string> = {
    invalid: t('The value is invalid. Run jindou config for details.'),
    unknown: t('This setting is unknown and ignored.'),
    insecure: risk(subject),
    no_backups: t('Scheduled backups are disabled.'),
    few_groups: t('There are more shards than Raft groups, which limits write throughput.'),
    no_effect: t('This setting has no effect.'),
  };
  return texts[kind] ?? t('The node logged a configuration warning:');
}

function List({ advice }: { advice: Advice[] }) {
  return (
    <ul class="failures">
      {advice.map((one) => (
        <li key={`${one.kind} ${one.subject}`}>
          <p>{explanation(one)}</p>
          <small class="row-of">
            {['unknown', 'no_effect', 'other'].includes(one.kind)
              ? <span class="code" lang="en">{one.subject}</span>
              : <a class="code" href={at('/cluster/config', { key: one.subject })}>{one.subject}</a>}
            {one.node_ids.length < nodes.value.length && one.node_ids.map((id) => <NodeMark key={id} id={id} />)}
          </small>
        </li>
      ))}
    </ul>
  );
}

export function ConfigAdvice({ advice, isPartial }: { advice: Advice[]; isPartial: boolean }) {
  return (
    <section class="block" aria-label={t('Configuration advice')}>
      <h2>{t('Configuration advice')}</h2>
      {advice.length === 0 && <Empty isPartial={isPartial}>{t('No changes recommended.')}</Empty>}
      <List advice={advice.slice(0, SHOWN)} />
      {advice.length > SHOWN && (
        <details>
          <summary>{t('{0} more', advice.length - SHOWN)}</summary>
          <List advice={advice.slice(SHOWN)} />
        </details>
      )}
    </section>
  );
}
