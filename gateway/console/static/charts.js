// Draws the charts and the heat map from the attribute data-history, whose format is chartData in history.go.
"use strict";
(() => {
  const source = document.getElementById("history");
  if (!source) return;

  const style = getComputedStyle(document.body);
  const color = (name) => style.getPropertyValue("--" + name).trim();
  const font = `11px ${style.fontFamily}`;
  const compact = new Intl.NumberFormat("en", {notation: "compact", maximumSignificantDigits: 3}).format;
  const precise = new Intl.NumberFormat("en", {maximumFractionDigits: 1}).format;
  const withUnit = (value, unit = "") =>
    unit === "ms" && value >= 1000 ? `${precise(value / 1000)} s` : `${precise(value)} ${unit}`.trim();
  const clock = (seconds, withSeconds) => new Date(seconds * 1000).toLocaleTimeString(undefined,
    {hourCycle: "h23", hour: "2-digit", minute: "2-digit", second: withSeconds ? "2-digit" : undefined});
  // The first samples would otherwise be stretched over the whole axis.
  const minSpanSeconds = 60;

  const seriesColors = {
    acquires: "series-1", queued: "series-3", p50: "series-1", p99: "series-4",
    failed: "series-5", held: "series-2", waiting: "series-3", expired: "series-5", forced: "series-4",
    leaders: "series-2", cpu: "series-1", memory: "series-2", fsync: "series-3",
  };

  let history = {series: {}, rows: null};

  // Returns the indexes of the values that no line connects to a neighbour.
  const isolated = (values) =>
    values.flatMap((value, i) => value !== null && (values[i - 1] ?? values[i + 1] ?? null) === null ? [i] : []);

  function lineChart(element) {
    const keys = element.dataset.chart.split(" "), unit = element.dataset.unit, bars = "bars" in element.dataset;
    const axis = {font, stroke: () => color("muted"), ticks: {show: false}};
    const size = () => ({width: element.clientWidth, height: element.clientHeight});
    const tip = Object.assign(document.createElement("div"), {className: "tip", hidden: true});

    function showTip(plot) {
      const i = plot.cursor.idx;
      tip.hidden = i === null || plot.cursor.left < 0 || !plot.data[0].length;
      if (tip.hidden) return;
      const text = (value) => value === null && !bars ? "–" : withUnit(value ?? 0, unit);
      const values = keys.map((key, k) => `${key} ${text(plot.data[k + 1][i])}`);
      tip.textContent = [clock(plot.data[0][i], true), ...values].join("\n");
      tip.classList.toggle("left", plot.cursor.left > plot.over.clientWidth / 2);
    }

    const plot = new uPlot({
      ...size(),
      padding: [10, 22, 0, 0],
      legend: {show: keys.length > 1, live: false},
      cursor: {y: false, drag: {x: false}, sync: {key: "history"}},
      hooks: {setCursor: [showTip]},
      scales: {
        x: {range: (_, min, max) => max === null ? [null, null] : [Math.min(min, max - minSpanSeconds), max]},
        y: {range: (_, min, max) => [0, Math.max(max * 1.15, 2)]},
      },
      axes: [
        {...axis, size: 26, space: 84, grid: {show: false},
          values: (_, times, axis, space, step) => times.map((t) => clock(t, step < 60))},
        {...axis, size: unit ? 72 : 46, space: 32, grid: {stroke: () => color("grid"), width: 1},
          values: (_, values) => values.map((value) => unit ? withUnit(value, unit) : compact(value)),
          incrs: [1, 10, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8].flatMap((n) => [n, 2 * n, 5 * n])},
      ],
      series: [{}, ...keys.map((key, k) => ({
        label: key,
        stroke: () => color(seriesColors[key]),
        fill: () => color(seriesColors[key]) + (bars ? "d0" : k === 0 ? "1f" : "00"),
        width: bars ? 0 : 2,
        // Each of two bar series takes one side of the sample's time.
        paths: bars ? uPlot.paths.bars({size: [0.45, 10, 2], align: k === 0 ? -1 : 1, radius: 0.2}) : undefined,
        points: {show: false, filter: (plot, s) => bars ? null : isolated(plot.data[s])},
      }))],
    }, [[], ...keys.map(() => [])], element);
    plot.over.append(tip);
    new ResizeObserver(() => plot.setSize(size())).observe(element);
    // A latency of 0 means that there was no sample.
    const omitsZero = unit === "ms" || bars;
    const column = (key) => (history.series[key] ?? []).map((value) => omitsZero && !value ? null : value);
    return () => plot.setData([history.series.time ?? [], ...keys.map(column)]);
  }

  // The colours of the heat map are on a power scale, so that quiet shards remain distinguishable from idle ones.
  function heatMap(canvas) {
    const cellText = document.getElementById("heat-cell"), labelWidth = 104, axisHeight = 22, minColumns = 12;
    const rowLabel = (row) => row.first === row.last ? `${row.first}` : `${row.first}–${row.last}`;
    let cellAt = () => null;

    function palette() {
      const stops = [0, 1, 2, 3, 4].map((i) => color("heat-" + i).match(/\w\w/g).map((hex) => parseInt(hex, 16)));
      return (share) => {
        const position = share ** 0.7 * 4, i = Math.min(Math.floor(position), 3);
        return `rgb(${stops[i].map((c, k) => c + (stops[i + 1][k] - c) * (position - i)).join(" ")})`;
      };
    }

    function draw() {
      const times = history.series.time ?? [], rows = times.length ? history.rows ?? [] : [];
      const rowHeight = Math.max(7, Math.min(22, Math.floor(340 / (rows.length || 1))));
      const width = canvas.clientWidth, height = Math.max(rows.length * rowHeight + axisHeight, 60);
      canvas.style.height = height + "px";
      [canvas.width, canvas.height] = [width * devicePixelRatio, height * devicePixelRatio];
      const pen = canvas.getContext("2d");
      pen.scale(devicePixelRatio, devicePixelRatio);
      [pen.font, pen.textBaseline] = [font, "middle"];

      const columnWidth = (width - labelWidth) / Math.max(times.length, minColumns);
      const left = width - times.length * columnWidth, x = (column) => Math.round(left + column * columnWidth);
      const gap = columnWidth > 6 ? 1 : 0, shade = palette();
      const highest = Math.max(1, ...rows.flatMap((row) => row.rates));
      const labelEvery = Math.ceil(14 / rowHeight);
      rows.forEach((row, r) => {
        row.rates.forEach((rate, c) => {
          if (rate === null) return;
          pen.fillStyle = shade(rate / highest);
          pen.fillRect(x(c), r * rowHeight, x(c + 1) - x(c) - gap, rowHeight - 1);
        });
        [pen.fillStyle, pen.textAlign] = [color("muted"), "right"];
        if (r % labelEvery === 0) {
          pen.fillText(`${row.region} · ${rowLabel(row)}`, labelWidth - 10, (r + 0.5) * rowHeight, labelWidth - 10);
        }
      });
      for (let c = times.length - 1; c >= 0 && x(c + 1) > labelWidth + 40; c -= Math.ceil(110 / columnWidth)) {
        [pen.fillStyle, pen.textAlign] = [color("muted"), "right"];
        pen.fillText(clock(times[c], true), x(c + 1), height - axisHeight / 2 + 2);
      }
      document.getElementById("heat-max").textContent = compact(highest) + "/s";
      cellAt = (event) => {
        const row = rows[Math.floor(event.offsetY / rowHeight)], c = Math.floor((event.offsetX - left) / columnWidth);
        const known = row && times[c] && row.rates[c] !== null;
        return known ? {time: times[c], rate: row.rates[c], shard: row.busiest[c] || row.first} : null;
      };
    }

    function describe(cell) {
      cellText.textContent = cell ? `Shard ${cell.shard} at ${clock(cell.time, true)}: ${precise(cell.rate)} acquires/s`
        : "Point at a cell for its value, or click it for the shard.";
    }

    describe(null);
    canvas.addEventListener("pointermove", (event) => describe(cellAt(event)));
    canvas.addEventListener("pointerleave", () => describe(null));
    canvas.addEventListener("click", (event) => {
      const cell = cellAt(event);
      if (cell) location.href = "shards?filter=" + cell.shard;
    });
    addEventListener("resize", draw);
    return draw;
  }

  const views = [
    ...Array.from(document.querySelectorAll("[data-chart]"), lineChart),
    ...Array.from(document.querySelectorAll("#heat"), heatMap),
  ];

  // The last data stays on display, dimmed, while the history is unavailable.
  function update() {
    const data = source.querySelector("[data-history]");
    if (data) history = JSON.parse(data.dataset.history);
    views.forEach((draw) => draw());
  }

  update();
  document.addEventListener("htmx:after:swap", update);
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", update);
})();
