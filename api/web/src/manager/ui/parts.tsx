// Small parts of pages.

import type { ComponentChildren } from 'preact';
import { useEffect, useRef } from 'preact/hooks';
import type { Problem } from '../api';
import { at, param, path, setParams } from '../router';
import { nodeColour, nodes, online } from '../nodes';
import { said } from '../server-text';
import { t } from '../words';

/** A page with its title, filters beside it, and what stands below. */
export function Page({ title, note, filters, children }: { title: string; note?: ComponentChildren; filters?: ComponentChildren; children: ComponentChildren }) {
  useEffect(() => {
    document.title = `${title} · Jindou`;
  }, [title]);
  return (
    <>
      <header class="head">
        <h1>{title}</h1>
        {note && <p class="note">{note}</p>}
        {filters && <div class="filters">{filters}</div>}
      </header>
      {children}
    </>
  );
}

/** What went wrong, in words that say what to do. */
export function explain(problem: Problem): string {
  if (problem.status === 0) return t('The node is not responding.');
  if (problem.status === 404 && !problem.code) return t('This node runs an older release that does not support {0}.', problem.path.split('?')[0] ?? '');
  if (problem.status === 403) return said(problem.message) || t('Permission denied.');
  return said(problem.message) || t('The node returned status {0}.', problem.status);
}

/** A failed read. What follows it is greyed out if it comes from an earlier response. */
export function Trouble({ problem }: { problem: Problem | undefined }) {
  if (!problem) return null;
  return (
    <p class={problem.isStale ? 'trouble stale' : 'trouble'} role="alert">
      {explain(problem)}
      {problem.isRetried && <span> {t('Retrying.')}</span>}
      {problem.isStale && <span> {t('The data below is outdated.')}</span>}
    </p>
  );
}

/** What an answer lacks because a node or slot is away: the other rows stand below. */
export function Gaps({ errors }: { errors: unknown[] | undefined }) {
  if (!errors?.length) return null;
  const text = (error: unknown) => {
    if (typeof error === 'string') return said(error);
    const { node_id, msg } = error as { node_id?: string; msg?: string };
    return `${t('Node {0}', node_id ?? '?')}: ${said(msg ?? '') || t('not responding')}`;
  };
  const shown = errors.slice(0, 4).map(text);
  const rest = errors.length - shown.length;
  return (
    <div class="gaps" role="status">
      <strong>{t('Results are incomplete.')}</strong> {shown.join(' · ')}{rest > 0 && ` · ${t('{0} more', rest)}`}
    </div>
  );
}

/** Replaces an empty list. Its text is shown only if the list is known to be empty. */
export function Empty({ isBusy, isPartial, children }: { isBusy?: boolean; isPartial?: boolean; children?: ComponentChildren }) {
  return <p class="empty">{isBusy ? t('Loading …') : isPartial ? t('Unknown: the data is not fully available.') : children}</p>;
}

/** A text filter; it applies with Enter, or when the field is left, and then also sets the parameters in `resets`. */
export function TextFilter({ name, label, wide, resets }: { name: string; label: string; wide?: boolean; resets?: Record<string, string> }) {
  const value = param(name);
  const field = useRef<HTMLInputElement>(null);
  useEffect(() => {
    if (field.current) field.current.value = value;
  }, [value]);
  return (
    <label class={`filter ${wide ? 'wide' : ''}`}>
      <span>{label}</span>
      <input ref={field} type="search" autocomplete="off" spellcheck={false} defaultValue={value} onChange={(event) => setParams({ ...resets, [name]: event.currentTarget.value.trim() })} />
    </label>
  );
}

export function PickFilter({ name, label, options }: { name: string; label: string; options: [string, string][] }) {
  return (
    <label class="filter">
      <span>{label}</span>
      <select value={param(name)} onChange={(event) => setParams({ [name]: event.currentTarget.value })}>
        {options.map(([value, text]) => <option key={value} value={value}>{text}</option>)}
      </select>
    </label>
  );
}

export const NodeFilter = () => (
  <PickFilter name="node_id" label={t('Node')} options={[['', t('all')], ...nodes.value.map((id): [string, string] => [id, id])]} />
);

/** The node of a page that is about one: the first that answers, unless another is asked for. */
export const theNode = (): string => param('node_id') || online.value[0] || nodes.value[0] || '';

export const OneNodeFilter = () => (
  <label class="filter">
    <span>{t('Node')}</span>
    <select value={theNode()} onChange={(event) => setParams({ node_id: event.currentTarget.value })}>
      {nodes.value.map((id) => <option key={id}>{id}</option>)}
    </select>
  </label>
);

/** A node by its id, in the colour that it has everywhere. */
export function NodeMark({ id }: { id: string | number }) {
  if (!id || id === '0') return <span class="muted">{t('none')}</span>;
  return (
    <span class="node">
      <i style={{ background: nodeColour(String(id)) }} />
      {id}
    </span>
  );
}

export const State = ({ is, children }: { is: 'good' | 'busy' | 'bad' | 'off'; children: ComponentChildren }) => <span class={`state ${is}`}>{children}</span>;

export const User = ({ uid }: { uid: string }) => <a href={at('/data/user', { uid, open: uid })}>{uid}</a>;

/** Names with their values; those without a value are left out. */
export function Facts({ of }: { of: [string, ComponentChildren][] }) {
  return (
    <dl class="facts">
      {of.filter(([, value]) => value !== undefined && value !== null && value !== '').map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

/** What is open in a list, beside it or over it. */
export function Panel({ title, children }: { title: ComponentChildren; children: ComponentChildren }) {
  const close = () => setParams({ open: '' }, true);
  useEffect(() => {
    const onKey = (event: KeyboardEvent) => {
      if (event.key === 'Escape' && !document.querySelector('dialog[open]')) close();
    };
    addEventListener('keydown', onKey);
    return () => removeEventListener('keydown', onKey);
  }, [path.value]);
  return (
    <aside class="panel" aria-label={t('Details')}>
      <header>
        <h2>{title}</h2>
        <button type="button" class="quiet" onClick={close} aria-label={t('Close')}>✕</button>
      </header>
      {children}
    </aside>
  );
}

/** A part of a panel or page with a heading of its own. */
export const Part = ({ title, children }: { title: ComponentChildren; children: ComponentChildren }) => (
  <section class="part">
    <h3>{title}</h3>
    {children}
  </section>
);
