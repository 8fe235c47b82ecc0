// Turns failures into text for the user.

import { RequestError } from '../client/sync';
import { ApiError } from './http';
import { words } from './words';

/** The SENDACK code of a change that moderation has rejected. */
const NOT_ALLOWED = 11;

export function explain(error: unknown): string {
  if (!(error instanceof ApiError || error instanceof RequestError)) return String(error);
  if (error.code === 'message_not_found') return words.gone;
  if (error instanceof RequestError && error.code === 'send_rejected') {
    const { reason } = error;
    return words.notSent(reason === NOT_ALLOWED ? words.notAllowed : (words.reasons[reason] ?? reason));
  }
  const known = words.errors[error.code];
  if (error instanceof RequestError) return known ?? error.message;
  if (error.kind === 'away') return `${words.unreachable} ${error.message}`;
  // The backend's message names the remedy.
  return known ? `${known} (${error.message})` : error.message;
}
