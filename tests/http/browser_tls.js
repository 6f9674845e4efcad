// Logs in, edits a key and logs out at a node that requires TLS and a client certificate.
//
// usage: node browser_tls.js URL FOLDER
"use strict";
const {
  click, find, logIn, navigate, press, reload, run, says, toggle, type, until,
} = require("./chromium.js");

run(async () => {
  const isOpen = (text) => `${find("#list textarea")}?.value === "${text}"`;
  await navigate(process.argv[2]);
  // The certificate is that of the user ann, but HTTP needs a password.
  await logIn("ann", "ann's");
  await until("it does not show all nodes",
    `/all 3 nodes up|single node/.test(${find("#state")}.innerText)`);
  await toggle("fruit/apple");
  await until("it does not show the value", isOpen("green"));
  await type("#list textarea", "red");
  await press("Save");
  await until("the value is not saved", says("#list", "Saved."));
  await reload();
  await toggle("fruit/apple");
  await until("it does not show the new value", isOpen("red"));
  await click("#user button");
  await reload();
  await until("a reload undoes the logout", says("#state", "log in"));
});
