// The field for the name of a person, group or room. It keeps the name until the request has succeeded.

import type { InputHTMLAttributes } from 'preact';
import { useState } from 'preact/hooks';
import { checkName } from '../limits';

export function useName() {
  const [typed, setTyped] = useState('');
  const name = typed.trim();
  const problem = checkName(name);
  const isValid = name !== '' && !problem;
  /** `request` resolves to whether it has succeeded. */
  const submit = async (request: (name: string) => Promise<boolean>) => {
    if (isValid && (await request(name))) setTyped((current) => (current === typed ? '' : current));
  };
  return { typed, setTyped, name, problem, isValid, submit };
}

export type Name = ReturnType<typeof useName>;

type Props = Pick<InputHTMLAttributes<HTMLInputElement>, 'id' | 'placeholder' | 'aria-label' | 'onKeyDown'> & { field: Name };

export function NameField({ field, ...attributes }: Props) {
  return (
    <input {...attributes} type="search" value={field.typed} aria-invalid={field.problem !== ''} autocapitalize="none" autocomplete="off"
      spellcheck={false} onInput={(event) => field.setTyped(event.currentTarget.value)} />
  );
}
