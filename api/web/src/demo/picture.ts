// Pictures travel within messages, so they are made small. Drawing them anew also drops where they were taken.

import type { Picture } from './content';

/** Characters of a picture's address. A demo message has at most 32 KiB. */
const SIZE_MAX = 32_000;
/** Longest side and quality, tried in this order until the picture is small enough. */
const TRIES = [[1024, 0.7], [800, 0.6], [560, 0.5], [400, 0.5], [320, 0.4], [200, 0.4]] as const;

/** The file as a small picture; nothing if it is none that the browser can read. */
export async function pictureOf(file: Blob): Promise<Picture | undefined> {
  const bitmap = await createImageBitmap(file).catch(() => undefined);
  if (!bitmap) return undefined;
  const { width, height } = bitmap;
  // A drawing would stop the motion.
  if (file.type === 'image/gif' && file.size < SIZE_MAX / 1.4) return { url: await asAddress(file), width, height };
  let picture: Picture | undefined;
  for (const [side, quality] of TRIES) {
    picture = draw(bitmap, Math.min(1, side / Math.max(width, height)), quality);
    if (picture.url.length <= SIZE_MAX) break;
  }
  bitmap.close();
  return picture;
}

function draw(bitmap: ImageBitmap, scale: number, quality: number): Picture {
  const canvas = document.createElement('canvas');
  canvas.width = Math.max(1, Math.round(bitmap.width * scale));
  canvas.height = Math.max(1, Math.round(bitmap.height * scale));
  const context = canvas.getContext('2d');
  if (context) {
    // JPEG has no transparency.
    context.fillStyle = '#fff';
    context.fillRect(0, 0, canvas.width, canvas.height);
    context.drawImage(bitmap, 0, 0, canvas.width, canvas.height);
  }
  return { url: canvas.toDataURL('image/jpeg', quality), width: canvas.width, height: canvas.height };
}

function asAddress(file: Blob): Promise<string> {
  return new Promise((told, failed) => {
    const reader = new FileReader();
    reader.onload = () => told(String(reader.result));
    reader.onerror = () => failed(reader.error);
    reader.readAsDataURL(file);
  });
}
