// Turns failures into text for the user.

import { ApiError } from './api';
import { words } from './words';

export function explain(error: unknown): string {
  if (!(error instanceof ApiError)) return String(error);
  if (error.kind === 'guarded') return words.guarded;
  if (error.code === 'message_not_found') return words.gone;
  return error.kind === 'away' ? `${words.unreachable} ${error.message}` : error.message;
}
