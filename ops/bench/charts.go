package main

import (
	"bytes"
	"fmt"
	"image/color"
	"math"
	"os"
	"path/filepath"
	"slices"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"
	"gonum.org/v1/plot/vg/vgsvg"
)

// styles uses the Okabe-Ito palette, which is legible with color blindness. Unreplicated systems are dashed.
var styles = []struct {
	system       *system
	color        color.RGBA
	glyph        draw.GlyphDrawer
	unreplicated bool
}{
	{mortise, color.RGBA{0x00, 0x72, 0xb2, 0xff}, draw.CircleGlyph{}, false},
	{independent, color.RGBA{0x56, 0xb4, 0xe9, 0xff}, draw.BoxGlyph{}, false},
	{unbalanced, color.RGBA{0xe6, 0x9f, 0x00, 0xff}, draw.TriangleGlyph{}, false},
	{floor, color.RGBA{0x00, 0x00, 0x00, 0xff}, draw.PlusGlyph{}, false},
	{etcd, color.RGBA{0xd5, 0x5e, 0x00, 0xff}, draw.BoxGlyph{}, false},
	{zooKeeper, color.RGBA{0x00, 0x9e, 0x73, 0xff}, draw.PyramidGlyph{}, false},
	{redisServer, color.RGBA{0xcc, 0x79, 0xa7, 0xff}, draw.RingGlyph{}, true},
	{postgres, color.RGBA{0x70, 0x70, 0x70, 0xff}, draw.SquareGlyph{}, true},
}

// Sizes are in pixels. A chart fits a phone, and two fit side by side on a wider page.
const (
	chartWidth, plotHeight, chartMargin = 380, 270, 12
	fontSize, legendLine                = 14, 20
)

// saveCharts draws the medians of a result, with one file for each panel: NAME-1.svg, NAME-2.svg and so on.
func (r row) saveCharts(res result, dir string) error {
	for i, m := range r.panels {
		file := filepath.Join(dir, fmt.Sprintf("%s-%d.svg", r.name, i+1))
		p, err := r.panel(res, m)
		if err != nil {
			return fmt.Errorf("%s: %w", file, err)
		}
		if err := saveChart(p, file); err != nil {
			return err
		}
	}
	return nil
}

// saveReadmeChart draws the throughput of the replicated lock services as bars, grouped by the number of callers.
func saveReadmeChart(all results, file string) error {
	const barWidth = 22
	systems, callers := []*system{mortise, etcd, zooKeeper}, []string{"1", "64", "256"}
	p := newPlot("Locks acquired and released per second", "concurrent callers")
	for _, style := range styles {
		position := slices.Index(systems, style.system)
		if position < 0 {
			continue
		}
		var rates plotter.Values
		for _, n := range callers {
			values := all["workers-"+n].series(key{System: style.system.name}, throughput)
			if len(values) == 0 {
				return fmt.Errorf("%s: the row workers-%s has no sample of %s", file, n, style.system.name)
			}
			rates = append(rates, values.median())
		}
		bars, err := plotter.NewBarChart(rates, barWidth)
		if err != nil {
			return fmt.Errorf("%s: %w", file, err)
		}
		bars.Color, bars.LineStyle.Width, bars.Offset = style.color, 0, vg.Length(position-1)*barWidth
		p.Add(bars)
		p.Legend.Add(style.system.name, bars)
	}
	p.NominalX(callers...)
	p.Y.Max *= 1.1
	return saveChart(p, file)
}

// saveChart writes a plot as SVG, with its legend below it.
func saveChart(p *plot.Plot, file string) error {
	legend := p.Legend
	p.Legend = plot.NewLegend()
	legend.Top, legend.Left, legend.ThumbnailWidth = true, true, 28
	legend.TextStyle.Font.Size, legend.Padding = fontSize, legendLine-fontSize
	legendHeight := legend.Rectangle(draw.Canvas{}).Size().Y + chartMargin

	svg := vgsvg.New(chartWidth, plotHeight+legendHeight+2*chartMargin)
	canvas := draw.New(svg)
	canvas.SetColor(color.White) // a transparent chart is illegible on a dark page
	canvas.Fill(canvas.Rectangle.Path())
	canvas = draw.Crop(canvas, chartMargin, -chartMargin, chartMargin, -chartMargin)
	p.Draw(draw.Crop(canvas, 0, 0, legendHeight, 0))
	legend.Draw(draw.Crop(canvas, 0, 0, 0, -plotHeight-chartMargin))
	var b bytes.Buffer
	if _, err := svg.WriteTo(&b); err != nil {
		return err
	}
	// The fallbacks have the same metrics as the font of the layout.
	text := bytes.ReplaceAll(b.Bytes(), []byte("Liberation Sans"), []byte("Liberation Sans,Arial,Helvetica,sans-serif"))
	text = bytes.Replace(text, []byte(`pt"`), []byte(`px"`), 2) // the units of the width and height
	return os.WriteFile(file, text, 0o644)
}

// newPlot returns an empty plot with a grid.
func newPlot(title, xLabel string) *plot.Plot {
	plot.DefaultFont.Variant = "Sans"
	p := plot.New()
	p.Title.Text, p.Title.TextStyle.Font.Size, p.Title.Padding = title, fontSize+2, 10
	p.X.Label.Text, p.X.Label.TextStyle.Font.Size, p.X.Label.Padding = xLabel, fontSize, 4
	for _, axis := range []*plot.Axis{&p.X, &p.Y} {
		axis.Tick.Label.Font.Size, axis.Tick.Marker = fontSize, plot.TickerFunc(roundTicks)
	}
	grid := plotter.NewGrid()
	grid.Horizontal.Color, grid.Vertical.Color = color.Gray{0xe0}, color.Gray{0xe0}
	grid.Horizontal.Width, grid.Vertical.Width = 0.75, 0.75
	p.Add(grid)
	return p
}

func (r row) panel(res result, m metric) (*plot.Plot, error) {
	p := newPlot(m.label, r.variable)
	var xTicks plot.ConstantTicks
	for _, style := range styles {
		var xys plotter.XYs
		for _, k := range res.keys() {
			if values := res.series(k, m); k.label() == style.system.name && len(values) > 0 {
				xys = append(xys, plotter.XY{X: float64(k.X), Y: values.median()})
				if t := shortTick(k.X); !slices.Contains(xTicks, t) {
					xTicks = append(xTicks, t)
				}
			}
		}
		if len(xys) == 0 {
			continue
		}
		line, points, err := plotter.NewLinePoints(xys)
		if err != nil {
			return nil, err
		}
		line.Color, line.Width = style.color, 1.5
		points.Color, points.Shape, points.Radius = style.color, style.glyph, 3.5
		label := style.system.name
		if style.unreplicated {
			line.Dashes, label = []vg.Length{4, 3}, label+", unreplicated"
		}
		if style.system == floor {
			label += ": replication only, without locks"
		}
		p.Add(line, points)
		p.Legend.Add(label, line, points)
	}
	if len(xTicks) == 0 {
		return nil, fmt.Errorf("every sample is saturated: repeat the row %s on an idle machine", r.name)
	}
	if r.timeline {
		p.X.Min = 0
	} else {
		p.X.Scale, p.X.Tick.Marker, p.X.Min, p.X.Max = plot.LogScale{}, xTicks, p.X.Min/1.2, p.X.Max*1.2
	}
	if r.trials[0].load.Rate > 0 { // latencies span several orders of magnitude
		var yTicks plot.ConstantTicks
		low, high := int(math.Floor(math.Log10(p.Y.Min))), int(math.Floor(math.Log10(p.Y.Max)))+1
		for exponent := low; exponent <= high; exponent++ {
			yTicks = append(yTicks, tick(math.Pow10(exponent)))
		}
		p.Y.Scale, p.Y.Tick.Marker, p.Y.Min, p.Y.Max = plot.LogScale{}, yTicks, math.Pow10(low), math.Pow10(high)
	} else {
		p.Y.Min, p.Y.Max = 0, p.Y.Max*1.1
	}
	return p, nil
}

// roundTicks divides an axis that begins at 0 into at most six steps of 1, 2 or 5 times a power of ten.
func roundTicks(_, high float64) (ticks []plot.Tick) {
	power := math.Pow10(int(math.Floor(math.Log10(high / 6))))
	factors := []float64{1, 2, 5, 10}
	step := power * factors[slices.IndexFunc(factors, func(f float64) bool { return high < 7*f*power })]
	for i := range int(high/step) + 1 {
		ticks = append(ticks, tick(float64(i)*step))
	}
	return ticks
}

func tick(v float64) plot.Tick {
	if v >= 1000 {
		return plot.Tick{Value: v, Label: integer(int(v))}
	}
	return plot.Tick{Value: v, Label: fmt.Sprintf("%.6g", v)}
}

// shortTick abbreviates thousands, so that the labels of a horizontal axis do not overlap.
func shortTick(v int) plot.Tick {
	if v >= 1000 && v%1000 == 0 {
		return plot.Tick{Value: float64(v), Label: integer(v/1000) + "k"}
	}
	return tick(float64(v))
}
