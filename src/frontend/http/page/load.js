// --- who causes the load

/* global PATIENCE, askAny, byId, clock, duName, isStranger, login, namedTable, note, number,
   reasonOf, show, size, visible */
/* exported updateLoad */

/** The request in flight, and the login that was refused, which is not tried again. */
let loadRequest = null, loginWithoutLoad;
/** The report that is shown, if any, and the time that it covers. */
let shownLoad = null, loadPeriod = "";

/** Runs beside the round, so that a slow member delays no status. */
async function updateLoad(hasLeader) {
  if (!hasLeader) {
    // A node would wait for a leader to confirm the login, and seem not to answer.
    loadRequest = null;
    return showLoad(null, "the cluster has no leader.");
  }
  if (loadRequest || loginWithoutLoad === login) return;
  const sentLogin = login, request = loadRequest = askAny("/load", PATIENCE);
  const answer = await request;
  if (request !== loadRequest) return;
  loadRequest = null;
  const body = await (answer.ok ? answer.json() : reasonOf(answer));
  if (login !== sentLogin || isStranger) return;

  if (answer.status === 403) loginWithoutLoad = login;
  byId("load").hidden = answer.status === 403 || answer.status === 401;
  if (!answer.ok) return showLoad(null, body);
  // Replacing the table would end a selection that is about to be copied.
  const selection = getSelection();
  if (shownLoad && !selection.isCollapsed && byId("load-report").contains(selection.anchorNode)) {
    return show(byId("load-time"), `paused while text is selected; ${loadPeriod}`);
  }
  // The next answer may take long, and none comes to a hidden tab.
  loadPeriod = `estimates for the 10 seconds before ${clock()}`;
  showLoad(body);
}

function showLoad(load, failure) {
  shownLoad = load;
  show(byId("load-time"), load ? loadPeriod : "");
  const parts = load ? loadParts(load, byId("load-by").value) : [note(`No figures: ${failure}`)];
  byId("load-report").replaceChildren(...parts);
}

/** A node of release 0.11.0 reports no bytes, connections or limits. */
function loadParts(load, by) {
  const user = (row) => row.user == null ? "–" : visible(row.user);
  const calls = ({ calls_per_second: rate }) => rate < 10 ? rate.toFixed(1) : number(rate);
  const figures = (row) => row.command == null ? ["–", "–", "–", "–"]
    : [row.database, calls(row), row.bytes_per_second == null ? "–" : size(row.bytes_per_second),
      `${row.time_percent.toFixed(1)}%`];
  const limits = ({ share_percent: share, connections }) => [
    share != null && (share ? `share ${share}%` : "suspended"),
    connections != null && `${connections} per node`,
  ].filter(Boolean).join(", ") || "–";
  const FIGURES = ["Database", "Calls/s", "Written/s", "Time"];
  const [headings, cells] = {
    users: [["User", "Mostly", ...FIGURES, "Connections", "Limits"], (row) =>
      [user(row), row.command ?? "–", ...figures(row), number(row.connections),
        limits(row.limits ?? {})]],
    commands: [["Command", "User", ...FIGURES], (row) =>
      [row.command + (row.client ? ` from ${row.client}` : ""), user(row), ...figures(row)]],
    keys: [["Hottest keys", "User", ...FIGURES], (row) =>
      [duName(row.key).text + (row.is_cut ? "…" : ""), user(row), ...figures(row)]],
    clients: [["Client", "User", "Database", "Calls/s", "Command"], (row) =>
      [`${row.address} (${row.protocol})`, user(row), row.database, calls(row), row.command]],
  }[by];
  const parts = load.missing.map(({ id, reason }) =>
    note(`Node ${id} gives no figures: ${reason}`));
  if (load[by].length) parts.push(namedTable(headings, load[by].map(cells)));
  return parts.length ? parts : [note("Too few requests to show any.")];
}

byId("load-by").addEventListener("change", () => shownLoad && showLoad(shownLoad));
