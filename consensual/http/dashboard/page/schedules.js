// The schedules of each cron, a page at a time. Those that need attention come first.

import { drawRows, keepChildren, number } from './elements.js';
import { add, setText } from './words.js';

const PAGE_ROWS = 50; // as many as the node sends

const byId = (id) => document.getElementById(id);

export class Schedules {
  // refresh: requests the state at once.
  constructor(refresh) {
    this.start = 0; // the number of schedules before the page
    this.total = 0; // of the cron that has the most
    this.tables = new Map();
    for (const [id, step] of [['earlier-schedules', -PAGE_ROWS], ['later-schedules', PAGE_ROWS]]) {
      byId(id).addEventListener('click', () => {
        if (this.start + step >= 0 && this.start + step < this.total) this.start += step;
        refresh();
      });
    }
  }

  // schedules: the `Rows` of each cron, by the prefix of its methods.
  draw(schedules) {
    const crons = Object.entries(schedules).filter(([, [count]]) => count > 0);
    const counts = crons.map(([, [count]]) => count);
    this.total = Math.max(0, ...counts);
    if (this.start >= this.total) this.start = 0;
    byId('schedules').hidden = this.total === 0;
    setText(byId('schedule-count'), number(counts.reduce((sum, count) => sum + count, 0)));
    keepChildren(this.tables, crons.map(([prefix]) => prefix), () => ({ element: add('table', byId('schedule-tables'), 'listing') }));
    for (const [prefix, [, rows]] of crons) drawRows(this.tables.get(prefix).element, crons.length > 1 ? prefix.slice(0, -1) : '', rows);
    const end = Math.min(this.start + PAGE_ROWS, this.total);
    byId('schedule-pages').hidden = this.total <= PAGE_ROWS;
    setText(byId('schedules-note'), `${number(this.start + 1)} to ${number(end)} of ${number(this.total)}`);
    byId('earlier-schedules').ariaDisabled = this.start === 0;
    byId('later-schedules').ariaDisabled = end === this.total;
  }
}
