// The demo's IDs end in a suffix that keeps them apart from real users and channels. The page hides it.

const SUFFIX = '____demo';
/** The server's limit for a name, in bytes. */
const SIZE_MAX = 64;

export const idOf = (name: string): string => name + SUFFIX;
export const nameOf = (id: string): string => (id.endsWith(SUFFIX) ? id.slice(0, -SUFFIX.length) : id);
export const isName = (name: string): boolean => !/[@#&\p{Cc}]/u.test(name) && new TextEncoder().encode(name).length <= SIZE_MAX;
