// Acting: a button that says which right is missing, and a dialog that shows what will happen before it does.

import { signal } from '@preact/signals';
import type { ComponentChildren } from 'preact';
import { useEffect, useRef, useState } from 'preact/hooks';
import { call, may, Problem, send } from '../api';
import { acts } from '../ask';
import { isTimeout } from '../server-text';
import { t } from '../words';
import { explain } from './parts';
import { planLines, type PlanStep, planWarning, whyNot } from './plan';

export type Act = {
  /** What is done, as a sentence: the title of the dialog. */
  title: string;
  /** The verb on the button that does it. */
  verb: string;
  path: string;
  body?: unknown;
  /** The resource that the right is about. */
  right: string;
  /** What happens beside what the node says. */
  effect?: string;
  /** The node can say beforehand what it would do. */
  isPlanned?: boolean;
  /** Loads a description of the effect. The action is disabled until it is shown. */
  preview?: () => Promise<ComponentChildren>;
  /** Text that the operator must type to confirm. */
  confirmation?: string;
  isHarsh?: boolean;
  /** The response only starts it. */
  isGradual?: boolean;
  /** What is sent instead of a body. */
  file?: File;
  /** What follows on the page once it is done. */
  onDone?: (answer: unknown) => void;
};

const wanted = signal<Act | null>(null);
const told = signal('');

/** What the last act did, for those who look and those who listen. */
export const Told = () => <p class="told" role="status">{told.value}</p>;

function tell(text: string): void {
  told.value = text;
  setTimeout(() => {
    if (told.value === text) told.value = '';
  }, 6000);
}

/** `isOff`: there is nothing yet to do it to. */
export function ActButton({ act, isOff, children }: { act: Act; isOff?: boolean; children?: ComponentChildren }) {
  const name = children ?? t('{0} …', act.verb);
  if (may(act.right)) {
    return <button type="button" class={act.isHarsh ? 'harsh' : ''} disabled={isOff} onClick={() => (wanted.value = act)}>{name}</button>;
  }
  return (
    <button type="button" disabled>
      {name}
      <small>{t('requires permission {0}', `${act.right}:w`)}</small>
    </button>
  );
}

type Plan = { plan: PlanStep[]; possible: boolean; why_not: string | null };

/** What an act would do; null: this node is of a release that does not tell. */
async function planOf(act: Act): Promise<Plan | null> {
  if (!act.isPlanned) return null;
  return call<Plan>(`/manager/plan${act.path}`, { body: act.body ?? {} }).catch((error) => {
    if (error instanceof Problem && error.status === 404) return null;
    throw error;
  });
}

function Steps({ lines }: { lines: string[] }) {
  if (lines.length < 2) return <p>{lines[0]}</p>;
  return (
    <>
      <p>{t('Planned changes:')}</p>
      <ol class="plan">{lines.map((line) => <li key={line}>{line}</li>)}</ol>
    </>
  );
}

/** The one dialog of the page. */
export function ActDialog() {
  const act = wanted.value;
  return act && <Asking key={`${act.path} ${JSON.stringify(act.body)}`} act={act} />;
}

function Asking({ act }: { act: Act }) {
  const dialog = useRef<HTMLDialogElement>(null);
  const [plan, setPlan] = useState<Plan | null>();
  const [preview, setPreview] = useState<ComponentChildren>();
  const [typed, setTyped] = useState('');
  const [problem, setProblem] = useState<Problem>();
  const [isUnderWay, setUnderWay] = useState(false);
  const [isUncertain, setUncertain] = useState(false);
  const [sent, setSent] = useState(0);
  const ended = useRef(new AbortController());
  const close = () => (wanted.value = null);
  const dryRun = () => {
    setProblem(undefined);
    planOf(act).then(setPlan, setProblem);
    act.preview?.().then(setPreview, setProblem);
  };
  useEffect(() => {
    dialog.current?.showModal();
    dryRun();
    return () => ended.current.abort();
  }, []);
  const carryOut = async () => {
    setUnderWay(true);
    setProblem(undefined);
    try {
      const answer = await (act.file ? send(act.path, act.file, setSent, ended.current.signal) : call(act.path, { body: act.body ?? {} }));
      close();
      tell(act.isGradual ? t('Started: {0}', act.title) : t('Done: {0}', act.title));
      act.onDone?.(answer);
      acts.value += 1;
    } catch (error) {
      const failure = error as Problem;
      setProblem(failure);
      // A reverse proxy returns these statuses if it gets no response.
      if ([0, 502, 504].includes(failure.status) || isTimeout(failure.message)) setUncertain(true);
      setUnderWay(false);
    }
  };
  const isKnown = plan !== undefined && (!act.preview || preview !== undefined);
  const isPossible = isKnown && (plan?.possible ?? true);
  const isReady = isPossible && !isUnderWay && typed === (act.confirmation ?? '');
  const warning = plan && planWarning(plan.plan);
  return (
    <dialog ref={dialog} onClose={close} aria-labelledby="act-title">
      <h2 id="act-title">{act.title}</h2>
      {!isKnown && !problem && <p class="muted">{t('Running a dry run …')}</p>}
      {plan && !plan.possible && <p class="trouble">{t('Action unavailable: {0}', whyNot(plan.why_not))}</p>}
      {isPossible && act.effect && <p>{act.effect}</p>}
      {plan?.possible && <Steps lines={planLines(plan.plan)} />}
      {warning && <p class="trouble">{warning}</p>}
      {preview}
      {act.confirmation && (
        <label class="confirmation">
          <span>{t('Type {0} to confirm', act.confirmation)}</span>
          <input autocomplete="off" autocapitalize="off" spellcheck={false} value={typed} onInput={(event) => setTyped(event.currentTarget.value)}
            onKeyDown={(event) => event.key === 'Enter' && !event.isComposing && isReady && void carryOut()} />
        </label>
      )}
      {act.file && isUnderWay && (
        <label class="sent">
          <span>{sent < 1 ? t('Uploading …') : t('Distributing to nodes …')}</span>
          <progress value={sent} />
        </label>
      )}
      {problem && <p class="trouble" role="alert">{explain(problem)}</p>}
      {problem && isUncertain && <p>{t('The action may still have taken effect. Check before you repeat it.')}</p>}
      <footer>
        <button type="button" onClick={close}>{t('Cancel')}</button>
        {problem && !isKnown && <button type="button" onClick={dryRun}>{t('Try again')}</button>}
        <button type="button" class={act.isHarsh ? 'main harsh' : 'main'} disabled={!isReady} onClick={carryOut}>{act.verb}</button>
      </footer>
    </dialog>
  );
}
