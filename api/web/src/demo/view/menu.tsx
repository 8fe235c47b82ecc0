// A button that opens a group of actions. Escape, a click elsewhere or an action closes it.

import { useLayoutEffect, useRef, useState } from 'preact/hooks';
import type { Session } from '../session';
import { Icon } from './parts';

export type MenuItem = { label: string; action: () => Promise<unknown>; isDestructive?: boolean };

export function Menu({ session, label, items }: { session: Session; label: string; items: MenuItem[] }) {
  const [isOpen, setOpen] = useState(false);
  const opener = useRef<HTMLButtonElement>(null);
  const menu = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => {
    if (!isOpen) return undefined;
    menu.current?.querySelector('button')?.focus();
    const closeIfOutside = ({ target }: Event) => {
      if (![menu, opener].some(({ current }) => current?.contains(target as Node))) setOpen(false);
    };
    addEventListener('click', closeIfOutside);
    return () => removeEventListener('click', closeIfOutside);
  }, [isOpen]);
  const close = () => {
    setOpen(false);
    opener.current?.focus();
  };
  return (
    <>
      <button ref={opener} type="button" class="sign more" aria-label={label} title={label} aria-expanded={isOpen}
        onClick={() => setOpen(!isOpen)}><Icon name="more" /></button>
      {isOpen && (
        <div ref={menu} class="actions" role="group" aria-label={label} onKeyDown={({ key }) => key === 'Escape' && close()}>
          {items.map((item) => (
            <button type="button" class={item.isDestructive ? 'destructive' : ''} onClick={() => {
              close();
              void session.attempt(item.action);
            }}>{item.label}</button>
          ))}
        </div>
      )}
    </>
  );
}
