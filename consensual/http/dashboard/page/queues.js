// One table of all queues, the most urgent first. A row opens to show its jobs, plots and commands.

import { arrange, commandLine, drawRows, duration, keepChildren, number, quote, setMessage } from './elements.js';
import { Figures } from './parts.js';
import { add, setText } from './words.js';

const FIRST_ROWS = 12;
const MORE_ROWS = 100;
const LONG_RUN = 600; // seconds after which a running job is pointed out
const LONG_WAIT = 60; // seconds after which a ready job is pointed out if none is running
const STATES = ['ready', 'delayed', 'taken', 'failed'];
const COUNTERS = ['finished', 'retried', 'postponed'];

// The heading, the field and the format of each column of figures.
const FIGURES = [
  ['ready', 'ready', number],
  ['delayed', 'delayed', number],
  ['running', 'taken', number],
  ['failed', 'failed', number],
  ['longest wait', 'queue_oldest_ready_seconds', duration],
  ['longest run', 'queue_oldest_running_seconds', duration],
];

// The status of a queue, by the summary of its problem.
const PROBLEMS = {
  'queues have no worker': 'no worker',
  'queues have jobs that no worker can read': 'unreadable jobs',
  'queues have dropped kept results early': 'results dropped',
};

const byId = (id) => document.getElementById(id);

export class Queues {
  // refresh: requests the state at once.
  constructor(refresh) {
    this.refresh = refresh;
    this.rows = new Map();
    this.limit = FIRST_ROWS;
    this.sortedBy = null; // the field of a column; null for the order of urgency
    this.details = null; // those of the open queue
    this.state = { queues: [] };
    const head = byId('queue-table').tHead.rows[0];
    add('th', head).textContent = 'queue';
    this.headings = [['status', null], ...FIGURES].map(([heading, field]) => {
      const cell = add('th', head);
      const button = Object.assign(add('button', cell), { type: 'button', textContent: heading, title: `Sort by ${heading}` });
      button.addEventListener('click', () => this.change({ sortedBy: field }));
      return [cell, field];
    });
    byId('queue-filter').addEventListener('input', () => this.change({ limit: FIRST_ROWS }));
    byId('more-queues').addEventListener('click', () => this.change({ limit: this.limit + MORE_ROWS }));
  }

  // The name of the queue whose jobs the node is asked for, or null.
  get opened() {
    return this.details?.name ?? null;
  }

  change(fields) {
    Object.assign(this, fields);
    this.drawTable();
  }

  toggle(name) {
    const wasOpen = name === this.opened;
    this.details?.element.remove();
    this.change({ details: wasOpen ? null : new Details(name) });
    if (!wasOpen) this.refresh();
  }

  // asked: `opened` at the time of the request.
  // node: the URL that takes commands.
  draw(state, asked = null, node = '') {
    this.state = state;
    byId('queues').hidden = state.queues.length === 0;
    setText(byId('queue-count'), number(state.queues.length));
    setText(byId('quota'), state.quota ? `Quota: ${state.quota}` : '');
    const queue = state.queues.find(({ name }) => name === this.opened);
    if (queue === undefined) {
      this.details?.element.remove();
      this.details = null;
    } else if (asked === this.opened) {
      this.details.draw(queue, state, node);
    }
    this.drawTable();
  }

  drawTable() {
    const filter = byId('queue-filter').value.trim().toLowerCase();
    const titleOf = ({ name }) => name || this.state.object_type;
    const matching = this.sort(this.state.queues).filter((queue) =>
      [titleOf(queue), ...statusOf(queue)].some((text) => text.toLowerCase().includes(filter)),
    );
    // The queue that the reader is looking at stays, even if others have become more urgent.
    const isInUse = (name) => name === this.opened || this.rows.get(name)?.element.contains(document.activeElement);
    const shown = matching.filter(({ name }, index) => index < this.limit || isInUse(name));
    keepChildren(this.rows, shown.map(({ name }) => name), (name) => new Row(() => this.toggle(name)));
    const elements = [];
    for (const queue of shown) {
      const isOpen = queue.name === this.opened;
      this.rows.get(queue.name).draw(queue, titleOf(queue), isOpen);
      elements.push(this.rows.get(queue.name).element, ...(isOpen ? [this.details.element] : []));
    }
    if (!this.rows.has(this.opened)) this.details?.element.remove();
    arrange(byId('queue-table').tBodies[0], elements);
    for (const [cell, field] of this.headings) cell.ariaSort = field === this.sortedBy ? 'descending' : null;
    const hasMore = shown.length < matching.length;
    const count = hasMore ? `${number(shown.length)} of ${number(matching.length)} queues` : '';
    setText(byId('queues-note'), matching.length ? count : 'No queue matches the filter.');
    byId('more-queues').hidden = !hasMore;
  }

  sort(queues) {
    const counts = new Map();
    const statuses = new Map(queues.map((queue) => [queue, statusOf(queue)]));
    for (const word of [...statuses.values()].flat()) counts.set(word, (counts.get(word) ?? 0) + 1);
    // A rare status comes before a common one, which would bury it. Ages count in whole minutes, or the rows would jump.
    const urgencyOf = (queue) => [
      queue.failed > 0,
      Math.max(0, ...statuses.get(queue).map((word) => 1 / counts.get(word))),
      'problem' in queue,
      Math.floor(Math.max(queue.queue_oldest_ready_seconds, queue.queue_oldest_running_seconds ?? 0) / 60),
    ];
    const keyed = queues.map((queue) => [queue, this.sortedBy ? [queue[this.sortedBy] ?? 0] : urgencyOf(queue)]);
    const compare = ([a, ofA], [b, ofB]) => ofA.map((value, index) => ofB[index] - value).find(Boolean) ?? (a.name < b.name ? -1 : 1);
    return keyed.sort(compare).map(([queue]) => queue);
  }
}

function statusOf(queue) {
  const isUnserved = queue.taken === 0 && queue.queue_oldest_ready_seconds > LONG_WAIT;
  const problem = PROBLEMS[queue.problem] ?? queue.problem ?? (isUnserved && 'no worker');
  const isLongRun = queue.queue_oldest_running_seconds > LONG_RUN;
  return [queue.failed > 0 && 'failed jobs', problem, isLongRun && 'long run', queue.queue_paused && 'paused'].filter(Boolean);
}

class Row {
  constructor(toggle) {
    this.element = add('tr', document.createDocumentFragment(), 'queue');
    const name = Object.assign(add('th', this.element), { scope: 'row' });
    this.button = Object.assign(add('button', name), { type: 'button' });
    this.status = add('td', this.element, 'status');
    this.figures = FIGURES.map(([heading]) => {
      const cell = add('td', this.element);
      cell.dataset.column = heading;
      return cell;
    });
    this.element.addEventListener('click', toggle); // the button's click arrives here, too
  }

  draw(queue, title, isOpen) {
    setText(this.button, title);
    this.button.ariaExpanded = isOpen;
    const words = statusOf(queue);
    if (this.status.textContent !== words.join('')) {
      this.status.replaceChildren();
      for (const word of words) add('span', this.status, { 'failed jobs': 'failed', paused: 'paused' }[word] ?? 'problem').textContent = word;
    }
    FIGURES.forEach(([, field, format], index) => {
      const value = queue[field];
      setText(this.figures[index], value || format === number ? format(value ?? null) : '–');
      this.figures[index].classList.toggle('zero', !value);
    });
  }
}

class Details {
  constructor(name) {
    this.name = name;
    this.element = add('tr', document.createDocumentFragment(), 'details');
    const box = add('div', Object.assign(add('td', this.element), { colSpan: FIGURES.length + 2 }), 'part');
    this.note = add('p', box, 'note');
    this.note.textContent = 'Loading…';
    this.tables = new Map();
    this.tablesElement = add('div', box);
    this.commands = add('div', box, 'commands');
    this.figures = new Figures(add('div', box));
  }

  draw(queue, state, node) {
    const tables = Object.entries(state.jobs ?? {}).filter(([, [, rows]]) => rows.length);
    setMessage(this.note, state.jobs ? explain(queue, tables.length > 0) : 'This node could not list the jobs.');
    keepChildren(this.tables, tables.map(([title]) => title), () => ({ element: add('table', this.tablesElement, 'listing') }));
    for (const [title, [count, rows]] of tables) {
      drawRows(this.tables.get(title).element, count > rows.length ? `${title} (${rows.length} of ${number(count)})` : title, rows);
    }
    arrange(this.tablesElement, tables.map(([title]) => this.tables.get(title).element));

    const commands = commandsOf(queue, state.cron_queues.includes(queue.name), node);
    if (this.shownCommands !== JSON.stringify(commands)) this.commands.replaceChildren(...commands.map((each) => commandLine(...each)));
    this.shownCommands = JSON.stringify(commands);

    const isOwn = ({ part }) => part === queue.name;
    const plotted = [
      ...STATES.map((name) => ({ name: name === 'taken' ? 'running' : name, value: queue[name], plot: 'Jobs' })),
      ...COUNTERS.map((name) => ({ name: `${name}_total`, value: queue[`queue_${name}_total`], plot: 'Jobs per second' })),
    ];
    const metrics = plotted.filter(({ value }) => value !== undefined).map((each) => ({ ...each, labels: {}, help: '' }));
    this.figures.draw([...metrics, ...state.metrics.filter(isOwn)], state.tables.filter(isOwn));
  }
}

// Returns why the ready jobs of a queue wait, or that there is no job to list.
function explain(queue, hasTables) {
  if (queue.queue_paused) return 'This queue is paused: no job starts until you resume it.';
  if (PROBLEMS[queue.problem] === 'no worker') return 'No worker has ever finished a job of this queue. Check its name, or start a worker.';
  if (statusOf(queue).includes('no worker')) return 'Jobs are waiting, but none is running. Check that a worker is up.';
  return hasTables ? '' : 'No job is failed, running or delayed.';
}

// Returns the commands that fit the state of a queue, each with its purpose.
function commandsOf(queue, isOfCron, node) {
  const jobs = (action) => `jobs ${action} --queue ${quote(queue.name || '.')}`;
  return [
    queue.queue_paused && ['Resume the queue', isOfCron ? `call ${quote(`${queue.name}.resume`)}` : jobs('resume')],
    queue.failed && ['Retry the failed jobs', jobs('retry --all')],
    ['List the jobs with their items', jobs('list')],
  ]
    .filter(Boolean)
    .map(([purpose, words]) => [purpose, `consensual ${words} --node ${quote(node)}`]);
}
