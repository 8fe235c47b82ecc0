// A sentence of the message trace with its evidence. The server decides what to say; this translates it.

import { isChinese } from '../../shared/language';
import { traceSentences } from '../chinese-trace';
import { zonedMoment } from '../format';
import { said } from '../server-text';

type Value = { text: string } | { time: number } | { terms: string[] };
type Statement = { template: string; values: Value[] };
export type Answer = { outcome: string; sentence: Statement; evidence: Statement[] };

const translated = (text: string): string | undefined => (isChinese && Object.hasOwn(traceSentences, text) ? traceSentences[text] : undefined);

function valueText(value: Value | undefined): string {
  if (!value) return '';
  if ('text' in value) return value.text;
  if ('time' in value) return zonedMoment(value.time);
  return value.terms.map((term) => translated(term) ?? said(term)).join(isChinese ? '、' : ', ');
}

export function sentence({ template, values }: Statement): string {
  return (translated(template) ?? template).replace(/\{(\d)\}/g, (_, index: string) => valueText(values[Number(index)]));
}

/** Only a read is good news. A connected user may still lack the message. */
function tone(outcome: string): string {
  if (outcome === 'read') return 'good';
  if (outcome === 'rejected') return 'bad';
  return outcome === 'found' || outcome === 'sender' ? 'off' : 'busy';
}

export function Verdict({ answer }: { answer: Answer }) {
  return (
    <section class={`verdict ${tone(answer.outcome)}`} data-outcome={answer.outcome}>
      <h2>{sentence(answer.sentence)}</h2>
      <ul>{answer.evidence.map((statement, index) => <li key={index}>{sentence(statement)}</li>)}</ul>
    </section>
  );
}
