// --- login

/** The Authorization header of the logged-in user. It is kept until the tab is closed. */
let login = sessionStorage.getItem("login");
let isStranger = false;

const form = byId("login");

/** Hides the cluster and shows the login form. */
function needLogin() {
  if (isStranger) return;
  isStranger = true;
  leave();
  document.body.classList.add("stranger");
  form.hidden = false;
  verdict(null);
  show(byId("lost"), "");
  byId("state").className = "warn";
  show(byId("state"), "log in to see the cluster");
  form.elements.user.focus();
}

function leave() {
  login = null;
  sessionStorage.removeItem("login");
  byId("user").hidden = true;
  byId("load").hidden = true;
  byId("report").hidden = true;
  show(byId("report"), "");
  forgetKeys();
  for (const view of document.querySelectorAll(".view")) view.replaceChildren();
  showKeptDrafts();
}

/** The addresses that the browser reaches, beginning with the page's unless that is down. */
const byHope = () => [entry, ...[...nodes.values()].filter((node) => node.isDirect)]
  .sort((a, b) => !!a.isGone - !!b.isGone);

/** Tries the nodes in turn until one answers. Only for requests that are safe to repeat. */
async function askAny(path, patience = 10 * PERIOD) {
  let last = new Response("no node has answered", { status: 503 });
  for (const node of byHope()) {
    try {
      const answer = await send(node, path, { patience });
      // The body can time out too, so it is read here.
      last = new Response(await answer.arrayBuffer(), answer);
      if (last.status !== 503) break;
    } catch { /* The next one may answer. */ }
  }
  return last;
}

form.addEventListener("submit", async (event) => {
  event.preventDefault();
  const says = form.querySelector("[role=alert]"), button = form.querySelector("button");
  const { user, password } = form.elements;
  const bytes = new TextEncoder().encode(`${user.value}:${password.value}`);
  login = `Basic ${btoa(String.fromCharCode(...bytes))}`;
  show(says, "");
  button.disabled = true;
  const answer = await askAny("/user");
  button.disabled = false;
  if (!answer.ok) {
    login = null;
    show(says, await reasonOf(answer));
    return password.select();
  }
  sessionStorage.setItem("login", login);
  password.value = "";
  form.hidden = true;
  isStranger = false;
  for (const node of [entry, ...nodes.values()]) node.refuses = false;
  document.body.classList.remove("stranger");
  show(byId("state"), "connecting…");
});

byId("user").querySelector("button").addEventListener("click", () => {
  if (drafts.size && !confirm("Log out, and discard your unsaved changes?")) return;
  forgetDrafts();
  needLogin();
});

// The Back button can restore this page as it was before a later logout.
addEventListener("pageshow", (event) => {
  if (event.persisted && login !== sessionStorage.getItem("login")) needLogin();
});

// A plain link would open the browser's login dialog, whose login outlasts a logout.
for (const link of document.querySelectorAll("footer a")) {
  const path = `/${link.getAttribute("href")}`;
  link.href = root + path;
  link.addEventListener("click", async (event) => {
    const sentLogin = login, report = byId("report");
    if (!sentLogin) return;
    event.preventDefault();
    const text = await (await askAny(path)).text();
    if (login !== sentLogin) return;
    show(report, `${path} at ${clock()}\n\n${text}`);
    report.hidden = false;
    report.focus();
  });
}
