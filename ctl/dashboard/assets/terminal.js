// Connects xterm.js to a program in a container. src/terminal.rs describes the requests.

import { Terminal } from './xterm.mjs';
import { FitAddon } from './addon-fit.mjs';

const CHUNK_BYTES = 32768;
const form = document.querySelector('#shell');
const terminal = new Terminal({ fontSize: 13, fontFamily: 'ui-monospace, Menlo, Consolas, monospace', scrollback: 5000 });
const fit = new FitAddon();
terminal.loadAddon(fit);
terminal.open(document.querySelector('#terminal'));
fit.fit();
new ResizeObserver(() => fit.fit()).observe(document.querySelector('#terminal'));

let session, connection, queue = Promise.resolve();

const address = (action, extra) =>
  `terminal/${action}?` + new URLSearchParams({ session, rows: terminal.rows, columns: terminal.cols, ...extra });

// One request at a time keeps the keys in order. The output already shows why a terminal has ended.
function send(action, body) {
  const url = address(action);
  if (connection) queue = queue.then(() => fetch(url, { method: 'POST', body })).catch(() => {});
}

async function connect() {
  connection?.abort();
  const current = (connection = new AbortController());
  session = crypto.randomUUID();
  terminal.reset();
  terminal.focus();
  try {
    const opening = fetch(address('open', Object.fromEntries(new FormData(form))), { method: 'POST', signal: current.signal });
    queue = opening.catch(() => {});
    const response = await opening;
    if (!response.ok) throw new Error(await response.text());
    for (let reader = response.body.getReader(), chunk; !(chunk = await reader.read()).done; ) {
      await new Promise((done) => terminal.write(chunk.value, done));
    }
  } catch (error) {
    if (!current.signal.aborted) terminal.write(`\r\n[${error.message}]\r\n`);
  }
  if (connection === current) connection = undefined;
}

terminal.onData((text) => {
  const bytes = new TextEncoder().encode(text);
  for (let start = 0; start < bytes.length; start += CHUNK_BYTES) send('input', bytes.slice(start, start + CHUNK_BYTES));
});
// The program gets Tab and Escape, so the keyboard needs another way out.
terminal.attachCustomKeyEventHandler((event) => {
  if (!event.ctrlKey || !event.shiftKey || event.key.toLowerCase() !== 'f') return true;
  event.preventDefault();
  form.elements.command.focus();
  return false;
});
terminal.onResize(() => send('resize'));
form.addEventListener('submit', (event) => {
  event.preventDefault();
  connect();
});
addEventListener('pagehide', () => connection?.abort());
connect();
document.body.dataset.live = '';
