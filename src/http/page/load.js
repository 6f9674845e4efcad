// --- who causes the load

/* global PATIENCE, askAny, byId, clock, duName, isStranger, login, namedTable, note, number,
   reasonOf, show, visible */
/* exported updateLoad */

const LOAD_ROWS = 5;
/** The request in flight, and the login that was refused, which is not tried again. */
let loadRequest = null, loginWithoutLoad;
/** The time that the tables cover. */
let loadPeriod = "";

/** Runs beside the round, so that a slow member delays no status. */
async function updateLoad() {
  if (loadRequest || loginWithoutLoad === login) return;
  const sentLogin = login;
  loadRequest = askAny("/load", PATIENCE);
  const answer = await loadRequest;
  loadRequest = null;
  const body = await (answer.ok ? answer.json() : reasonOf(answer));
  if (login !== sentLogin || isStranger) return;

  if (answer.status === 403) loginWithoutLoad = login;
  byId("load").hidden = answer.status === 403 || answer.status === 401;
  // Replacing the tables would end a selection that is about to be copied.
  const report = byId("load-report"), selection = getSelection();
  if (answer.ok && !selection.isCollapsed && report.contains(selection.anchorNode)) {
    return show(byId("load-time"), `${loadPeriod}; paused while text is selected`);
  }
  // The next answer may take long, and none comes to a hidden tab.
  loadPeriod = answer.ok ? `estimates for the 10 seconds before ${clock()}` : "";
  show(byId("load-time"), loadPeriod);
  report.replaceChildren(...answer.ok ? loadTables(body) : [note(`No figures: ${body}`)]);
}

function loadTables({ users, commands, keys, clients, missing }) {
  const user = (row) => row.user == null ? "–" : visible(row.user);
  const calls = ({ calls_per_second: rate }) => rate < 10 ? rate.toFixed(1) : number(rate);
  const time = (row) => `${row.time_percent.toFixed(1)}%`;
  const table = (headings, rows, cells) =>
    rows.length ? [namedTable(headings, rows.slice(0, LOAD_ROWS).map(cells))] : [];
  const tables = [
    ...table(["User", "Mostly", "Database", "Calls/s", "Time"], users,
      (row) => [user(row), row.command, row.database, calls(row), time(row)]),
    ...table(["Command", "User", "Database", "Calls/s", "Time"], commands,
      (row) => [row.command + (row.client ? ` from ${row.client}` : ""), user(row), row.database,
        calls(row), time(row)]),
    ...table(["Hottest keys", "User", "Database", "Calls/s", "Time"], keys,
      (row) => [duName(row.key).text + (row.is_cut ? "…" : ""), user(row), row.database,
        calls(row), time(row)]),
    ...table(["Client", "User", "Database", "Calls/s", "Command"], clients,
      (row) => [`${row.address} (${row.protocol})`, user(row), row.database, calls(row),
        row.command]),
  ];
  return [
    ...tables.length || missing.length ? tables : [note("No requests.")],
    ...missing.map(({ id, reason }) => note(`Node ${id} gives no figures: ${reason}`)),
  ];
}
