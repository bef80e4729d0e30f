// Merges the HTML of the server into the page, and sends actions.

const find = (selector) => document.querySelector(selector);
const dialog = find('dialog');
const clock = new Intl.DateTimeFormat([], { timeStyle: 'medium', hourCycle: 'h23' });
const day = new Intl.DateTimeFormat([], { month: 'short', day: 'numeric' });

function parse(html) {
  const template = document.createElement('template');
  template.innerHTML = html;
  for (const time of template.content.querySelectorAll('time[datetime]')) {
    const date = new Date(time.dateTime);
    const isToday = date.toDateString() === new Date().toDateString();
    time.textContent = (isToday ? '' : day.format(date) + ' ') + clock.format(date);
  }
  // On a phone, rows are stacked, and each cell shows the title of its column.
  for (const table of template.content.querySelectorAll('table')) {
    const titles = [...table.rows[0].cells].map((cell) => cell.textContent);
    for (const cell of table.querySelectorAll('tbody td')) cell.dataset.title = titles[cell.cellIndex];
  }
  return template.content;
}

// Keeps the elements that remain, and so focus, selection, input and scroll positions.
function mergeChildren(parent, source) {
  const ids = new Set([...source.children].map((it) => it.id));
  const known = new Map();
  for (const child of [...parent.children].filter((it) => it.id)) {
    if (ids.has(child.id)) known.set(child.id, child);
    else child.remove();
  }
  let next = parent.firstChild;
  for (const wanted of [...source.childNodes]) {
    const old = wanted.id ? known.get(wanted.id) : next?.nodeName === wanted.nodeName && !next.id && next;
    if (old && old === next) next = next.nextSibling;
    else parent.insertBefore(old || wanted, next);
    if (old) merge(old, wanted);
  }
  while (next?.nextSibling) next.nextSibling.remove();
  next?.remove();
}

const isAtEnd = (log) => log.scrollHeight - log.scrollTop - log.clientHeight < 40;

function merge(old, wanted) {
  if (old.isEqualNode(wanted) || (old.id === 'log' && !isAtEnd(old))) return;
  if (old.nodeType === Node.TEXT_NODE) return void (old.data = wanted.data);
  for (const name of new Set([...old.getAttributeNames(), ...wanted.getAttributeNames()])) {
    const value = wanted.getAttribute(name);
    if (name === 'open' || value === old.getAttribute(name)) continue;
    if (value === null) old.removeAttribute(name);
    else old.setAttribute(name, value);
  }
  mergeChildren(old, wanted);
}

let stream, newest, frame;

// A hidden or busy page skips updates.
function draw() {
  cancelAnimationFrame(frame);
  frame = requestAnimationFrame(() => {
    const follows = !find('#log') || isAtEnd(find('#log'));
    mergeChildren(find('#live'), parse(JSON.parse(newest)));
    if (follows) find('#log')?.scrollTo(0, 1e9);
    document.body.dataset.live = '';
  });
}

function connect() {
  const offline = (text) => (find('#offline').textContent = text);
  stream?.close();
  stream = new EventSource('live/' + location.href.slice(document.baseURI.length));
  stream.onmessage = ({ data }) => {
    newest = data;
    offline('');
    draw();
  };
  stream.onerror = () => offline('The connection to swarmctl dashboard is lost, so this page is old. Is it running?');
  stream.addEventListener('pause', () => {
    stream.close();
    offline('This page is paused, because several others are open. Click to continue.');
  });
}

connect();
addEventListener('pagehide', () => stream.close());
for (const name of ['focus', 'click', 'pageshow']) {
  addEventListener(name, () => stream.readyState === EventSource.CLOSED && connect());
}
addEventListener('scrollend', ({ target }) => target.id === 'log' && target.matches(':hover, :focus') && draw(), true);
find('#menu [aria-current]')?.scrollIntoView({ block: 'nearest', inline: 'center' });

let toastTimer, inputTimer, plans = 0;

function toast(text) {
  find('#toast').textContent = text;
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => (find('#toast').textContent = ''), 5000);
}

async function post(address, body) {
  const response = await fetch(address, { method: 'POST', body });
  if (!response.ok) throw new Error(await response.text());
  return response.text();
}

async function plan(query) {
  const number = ++plans;
  const form = await post('plan?' + query);
  if (number !== plans) return;
  mergeChildren(dialog, parse(form));
  if (dialog.open) return;
  dialog.showModal();
  const field = document.activeElement;
  if (field.value?.endsWith('=')) field.setSelectionRange(field.value.length, field.value.length);
  else field.select?.();
}

function dropPlan() {
  plans++;
  clearTimeout(inputTimer);
}

addEventListener('unhandledrejection', (event) => {
  event.preventDefault();
  if (dialog.open) find('#failure').textContent = event.reason.message;
  else toast(event.reason.message);
});

addEventListener('click', async (event) => {
  const { dataset, id } = event.target;
  if (id === 'skip') {
    event.preventDefault();
    find('#main').focus();
  } else if ('plan' in dataset) {
    await plan(dataset.plan);
  } else if ('close' in dataset) {
    dialog.close();
  } else if ('copy' in dataset) {
    await navigator.clipboard.writeText(dataset.copy);
    toast('Copied: ' + dataset.copy);
  } else if ('examine' in dataset) {
    toast('Checking all machines…');
    toast(await post('examine'));
  }
});

addEventListener('input', ({ target }) => {
  if ('filter' in target.dataset) {
    clearTimeout(inputTimer);
    inputTimer = setTimeout(() => {
      history.replaceState(null, '', location.pathname + '?' + new URLSearchParams({ q: target.value }));
      find('#log')?.replaceChildren();
      connect();
    }, 200);
  } else if (target.matches('textarea, [type=file]')) {
    // The content has one source.
    find(target.files ? 'textarea' : '[type=file]').value = '';
  } else if (dialog.contains(target) && target.name) {
    // Only what the plan shows can be confirmed.
    dropPlan();
    find('#confirm').disabled = true;
    find('#plan').textContent = 'Planning…';
    inputTimer = setTimeout(() => plan(new URLSearchParams(new FormData(target.form))), 200);
  }
});

dialog.addEventListener('submit', async (event) => {
  event.preventDefault();
  const [confirm, title] = [find('#confirm'), find('#action').textContent.trim()];
  const content = find('[type=file]')?.files[0] ?? find('textarea')?.value;
  confirm.disabled = true;
  await post('apply?' + confirm.value, content).finally(() => (confirm.disabled = false));
  dialog.close();
  toast(title + ': accepted');
});

// The browser ignores Enter while the button waits for a plan. One with a risk needs a second look.
dialog.addEventListener('keydown', async ({ key, target }) => {
  if (key !== 'Enter' || target.type !== 'number' || find('#plan').children.length) return;
  dropPlan();
  const planning = plan(new URLSearchParams(new FormData(target.form)));
  const number = plans;
  await planning;
  if (number === plans) find('#confirm[data-harmless]')?.click();
});

dialog.addEventListener('close', () => {
  dropPlan();
  dialog.replaceChildren();
});

addEventListener('keydown', (event) => {
  if (event.key === '/' && !event.target.matches('input, textarea')) {
    event.preventDefault();
    find('#search').focus();
  }
});
