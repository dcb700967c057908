// Package console is the gateway's web console. docs/operate/console.md describes it for users.
//
// The server renders each page with html/template. htmx fetches the same URL again every few seconds and morphs the
// elements that have the attribute hx-swap-oob, so a page has one handler and one template. static/charts.js draws the
// charts from data attributes of those elements.
//
// The files in static/third_party are unmodified copies from the npm packages htmx.org and uplot.
//
// # Invariants
//
//	U1  All data comes from api.Service calls with the viewer's credential. The console stores neither data nor
//	    credentials, so the policy, redaction and audit apply as they do for the CLI, and one viewer cannot see
//	    the data of another viewer.
//	U2  A navigation waits at most firstPaint for the cluster. A call that takes longer is repeated by the page's
//	    first refresh.
//	U3  The size of a page does not grow with the number of locks, sessions or shards.
//	U4  Only POST requests change state, and only from the console's own origin.
//	U5  Pages contain no inline script or style, because the console's content security policy forbids both.
//	U6  All URLs of the console are relative, so a proxy can serve the console under any path without a setting.
//	U7  Every page takes the cluster's health from one ClusterStatus call, by the same rules. Data that is missing is
//	    shown as unknown, never as empty or zero.
//	U8  Nothing that the viewer does stops the refreshes of a visible page. A page whose data is old says so.
package console
