// Users for whom a plugin answers.

import { useMemo } from 'preact/hooks';
import { withQuery } from '../api';
import { isPartial, useAsk } from '../ask';
import { param } from '../router';
import { ActButton } from '../ui/act';
import { Page, PickFilter, State, TextFilter, Trouble, User } from '../ui/parts';
import { type Column, Table } from '../ui/table';
import { t } from '../words';
import type { Plugins } from './plugins';

type Binding = { uid: string; plugin_no: string };

const EVERY_MS = 10_000;

/** `there`: the plugins that answer now; `undefined`: that is not known. `hasGaps`: some node did not report its own. */
const columns = (there: Set<string> | undefined, hasGaps: boolean): Column<Binding>[] => [
  { title: t('User'), ids: ({ uid }) => [uid], cell: ({ uid }) => <User uid={uid} /> },
  { title: t('Plugin'), cell: ({ plugin_no }) => plugin_no },
  { title: t('State'), width: 110, from: 560, cell: ({ plugin_no }) => there && (there.has(plugin_no) ? <State is="good">{t('running')}</State> : hasGaps ? t('unknown') : <State is="bad">{t('stopped')}</State>) },
  {
    title: t('Actions'),
    width: 150,
    cell: ({ uid, plugin_no }) => (
      <ActButton act={{
        title: t('Unbind {0} from plugin {1}', uid, plugin_no),
        verb: t('Unbind'),
        path: '/plugin/unbind',
        body: { uid, plugin_no },
        right: 'pluginUserDelete',
        isPlanned: true,
      }} />
    ),
  },
];

export function BindingsPage() {
  const [uid, plugin_no] = [param('uid'), param('plugin_no')];
  const { data, problem, isBusy } = useAsk<Binding[]>(withQuery('/plugin/bind', { uid, plugin_no }));
  const { data: plugins, problem: pluginsProblem } = useAsk<Plugins>('/manager/plugins?type=ai', EVERY_MS);
  const hasGaps = isPartial(pluginsProblem, plugins?.errors);
  const running = plugins?.data.filter(({ status }) => status === 1).map(({ no }) => no).sort().join(' ');
  const shown = useMemo(() => columns(running === undefined ? undefined : new Set(running.split(' ')), hasGaps), [running, hasGaps]);
  // One that is away may still have users.
  const known = new Set([...(plugins?.data ?? []).map(({ no }) => no), ...(data ?? []).map((binding) => binding.plugin_no), plugin_no]);
  const options = [...known].filter(Boolean).sort().map((no): [string, string] => [no, no]);
  const filters = (
    <>
      <TextFilter name="uid" label={t('User')} />
      <PickFilter name="plugin_no" label={t('Plugin')} options={[['', t('all')], ...options]} />
      <ActButton isOff={!uid || !plugin_no} act={{
        title: t('Bind {0} to plugin {1}', uid, plugin_no),
        verb: t('Bind'),
        path: '/plugin/bind',
        body: { uid, plugin_no },
        right: 'pluginUserAdd',
        isPlanned: true,
      }}>{t('Bind user to plugin …')}</ActButton>
    </>
  );
  return (
    <Page title={t('Plugin bindings')} note={t('Enter a user and a plugin to add a binding.')} filters={filters}>
      <Trouble problem={problem} />
      <Table label={t('Plugin bindings')} columns={shown} rows={data ?? []} keyOf={(one) => `${one.uid} ${one.plugin_no}`} scrolls isBusy={isBusy && !data} isPartial={!!problem} empty={t('No plugin bindings.')} />
    </Page>
  );
}
