// The words of the manager. They are written in English where they are used; a phrase without Chinese does not compile.

import { isChinese } from '../shared/language';
import { chinese } from './chinese';

export type Phrase = keyof typeof chinese;

/** A phrase in the reader's language, with values for {0}, {1} and so on. */
export function t(phrase: Phrase, ...values: (string | number)[]): string {
  const text = isChinese ? chinese[phrase] : phrase;
  return values.length ? text.replace(/\{(\d)\}/g, (_, place: string) => String(values[Number(place)] ?? '')) : text;
}
