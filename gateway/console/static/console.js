// Refreshes the page. The server marks the elements to replace with hx-swap-oob.
"use strict";
(() => {
  const refresher = document.getElementById("refresh");
  const disconnected = document.getElementById("disconnected");
  const periodic = "periodic" in refresher.dataset;
  let started = 0;

  function refresh() {
    if (document.hidden) {
      document.addEventListener("visibilitychange", refresh, {once: true});
      return;
    }
    started = performance.now();
    htmx.trigger(refresher, "refresh");
  }

  // A slow page is refreshed less often, so that an open console adds little to the load of a large cluster.
  function schedule(tookMS) {
    setTimeout(refresh, Math.min(Math.max(10 * tookMS, 3000), 15000));
  }

  refresher.addEventListener("htmx:afterRequest", (event) => {
    disconnected.hidden = event.detail.successful === true;
    if (periodic || !event.detail.successful) schedule(performance.now() - started);
  });

  // Replacing an element would discard the text that the user is copying, or the position of the keyboard focus.
  document.addEventListener("htmx:oobBeforeSwap", (event) => {
    const target = event.detail.target, selection = getSelection();
    if (!selection.isCollapsed && target.contains(selection.anchorNode) || target.querySelector(":focus-visible")) {
      event.detail.shouldSwap = false;
    }
  });

  document.addEventListener("DOMContentLoaded", () => {
    const insecure = document.getElementById("insecure");
    if (insecure) insecure.hidden = isSecureContext;
    if ("pending" in refresher.dataset) {
      setTimeout(refresh); // after htmx has initialized
    } else if (periodic) {
      const [navigation] = performance.getEntriesByType("navigation");
      schedule(navigation.responseEnd - navigation.requestStart);
    }
  });
})();
