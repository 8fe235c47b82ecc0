// The bundler loads style sheets.
declare module '*.css';
