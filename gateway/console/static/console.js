// Refreshes the page, and says so when its data is old. The server marks the elements to update with hx-swap-oob.
"use strict";
(() => {
  const refresher = document.getElementById("refresh");
  const periodic = "periodic" in refresher.dataset;
  const minPauseMS = 3000, maxPauseMS = 15000;
  // This exceeds the longest pause plus callTimeout in visit.go, so a slow page does not count as old.
  const maxAgeMS = 25000;
  // The time is that of the wall clock, which also advances while the device sleeps.
  let updatedAt = Date.now();
  // The reason why the last refresh failed, or "".
  let failure = "";

  /** @param {number} ms */
  const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

  /** A slow page is refreshed less often, so that an open console adds little to the load of a large cluster.
   * @param {number} tookMS */
  const pause = (tookMS) => sleep(Math.min(Math.max(10 * tookMS, minPauseMS), maxPauseMS));

  /** Leaves an unchanged text alone, because a screen reader would announce the banner again.
   * @param {string} id
   * @param {string} text */
  function setText(id, text) {
    const element = document.getElementById(id);
    if (element.textContent !== text) element.textContent = text;
  }

  function showAge() {
    const banner = document.getElementById("stale"), ageMS = Date.now() - updatedAt;
    if (!banner) return;
    const seconds = Math.round(ageMS / 1000);
    banner.hidden = !failure && ageMS <= maxAgeMS;
    setText("age", seconds < 120 ? `${seconds} s` : `${Math.floor(seconds / 60)} min`);
    setText("failure", failure);
  }

  /** Identifies each row and finding by its first link. The selection and the focus then stay with the row when others
   * appear or disappear above it.
   * @param {ParentNode} root
   * @param {string} scope */
  function identifyRows(root, scope) {
    const counts = new Map();
    for (const row of root.querySelectorAll("tbody tr:has(a), .finding")) {
      const key = [scope, row.dataset.kind, row.querySelector("a").getAttribute("href")].join(":");
      counts.set(key, (counts.get(key) ?? 0) + 1);
      row.id = `${key}:${counts.get(key)}`;
    }
  }

  /** Resolves to whether the response was a page of the console. A proxy may answer with a page of its own.
   * @returns {Promise<boolean>} */
  async function refresh() {
    let status = 0, updated = false;
    const request = new AbortController(), options = {signal: request.signal};
    refresher.addEventListener("htmx:after:request", (event) => status = event.detail.ctx.response.status, options);
    refresher.addEventListener("htmx:before:swap", (event) => {
      const parts = event.detail.tasks.filter((task) => task.type === "oob");
      updated = status === 200 && parts.length > 0;
      if (!updated) event.preventDefault();
      // A morph keeps the nodes that remain, and with them the selection, the focus and the scroll position.
      for (const {target, fragment, swapSpec} of parts) {
        swapSpec.style = "innerMorph";
        identifyRows(target, target.id);
        identifyRows(fragment, target.id);
      }
    }, options);
    await htmx.ajax("GET", refresher.dataset.page, {source: refresher, swap: "none"});
    request.abort();
    if (updated) updatedAt = Date.now();
    const cause = status ? `The last refresh got no data (HTTP ${status}).` : "The gateway does not respond.";
    failure = updated ? "" : cause;
    showAge();
    return updated;
  }

  async function keepCurrent() {
    if (!("pending" in refresher.dataset)) {
      if (!periodic) return;
      const [navigation] = performance.getEntriesByType("navigation");
      await pause(navigation.responseEnd - navigation.requestStart);
    }
    for (;;) {
      while (document.hidden) {
        await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, {once: true}));
      }
      const started = performance.now(), updated = await refresh();
      // The error page has none of the parts of the page that it stands for. A reload could repeat a POST.
      if (updated && "placeholder" in refresher.dataset) return location.replace(refresher.dataset.page);
      if (updated && !periodic) return;
      await pause(performance.now() - started);
    }
  }

  // A second click would cancel the first request. The button returns in case the user has stopped the navigation.
  document.addEventListener("submit", (event) => {
    const button = event.submitter;
    if (event.target.method !== "post" || !button) return;
    const enable = () => button.disabled = false;
    button.disabled = true;
    setTimeout(enable, 15000);
    addEventListener("pageshow", (shown) => shown.persisted && enable());
  });

  const insecure = document.getElementById("insecure");
  if (insecure) insecure.hidden = isSecureContext;
  setInterval(showAge, 1000);
  document.addEventListener("visibilitychange", showAge);
  void keepCurrent();
})();
