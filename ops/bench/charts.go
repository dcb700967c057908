package main

import (
	"bytes"
	"fmt"
	"image/color"
	"math"
	"os"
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
	{independent, color.RGBA{0x56, 0xb4, 0xe9, 0xff}, draw.CrossGlyph{}, false},
	{unbalanced, color.RGBA{0xe6, 0x9f, 0x00, 0xff}, draw.TriangleGlyph{}, false},
	{floor, color.RGBA{0x00, 0x00, 0x00, 0xff}, draw.PlusGlyph{}, false},
	{etcd, color.RGBA{0xd5, 0x5e, 0x00, 0xff}, draw.BoxGlyph{}, false},
	{zooKeeper, color.RGBA{0x00, 0x9e, 0x73, 0xff}, draw.PyramidGlyph{}, false},
	{redisServer, color.RGBA{0xcc, 0x79, 0xa7, 0xff}, draw.RingGlyph{}, true},
	{postgres, color.RGBA{0x70, 0x70, 0x70, 0xff}, draw.SquareGlyph{}, true},
}

// saveChart draws the medians of a result as SVG: the row's panels side by side, and a legend on the right.
func (r row) saveChart(res result, file string) error {
	const width, height, legendWidth, margin = 720, 250, 140, 10
	plot.DefaultFont.Variant = "Sans"
	var panels []*plot.Plot
	var legend plot.Legend
	for _, m := range r.panels {
		p, err := r.panel(res, m)
		if err != nil {
			return fmt.Errorf("%s: %w", file, err)
		}
		legend, p.Legend = p.Legend, plot.NewLegend()
		panels = append(panels, p)
	}
	svg := vgsvg.New(width, height)
	canvas := draw.New(svg)
	canvas.SetColor(color.White) // a transparent chart is illegible on a dark page
	canvas.Fill(canvas.Rectangle.Path())
	tiles := draw.Tiles{
		Rows: 1, Cols: len(panels), PadX: 2 * margin,
		PadTop: margin, PadBottom: margin, PadLeft: margin, PadRight: legendWidth + margin,
	}
	for i, tile := range plot.Align([][]*plot.Plot{panels}, tiles, canvas)[0] {
		panels[i].Draw(tile)
	}
	legend.Top, legend.Left, legend.Padding, legend.TextStyle.Font.Size = true, true, 5, 9
	legend.Draw(draw.Crop(canvas, width-legendWidth, 0, 0, -3*margin))
	var b bytes.Buffer
	if _, err := svg.WriteTo(&b); err != nil {
		return err
	}
	// The fallbacks have the same metrics as the font of the layout.
	text := bytes.ReplaceAll(b.Bytes(), []byte("Liberation Sans"), []byte("Liberation Sans,Arial,Helvetica,sans-serif"))
	return os.WriteFile(file, text, 0o644)
}

func (r row) panel(res result, m metric) (*plot.Plot, error) {
	p := plot.New()
	p.Title.Text, p.X.Label.Text, p.X.Label.TextStyle.Font.Size = m.label, r.variable, 10
	p.Title.Padding = 6
	grid := plotter.NewGrid()
	grid.Horizontal.Color, grid.Vertical.Color = color.Gray{0xe0}, color.Gray{0xe0}
	p.Add(grid)
	var xTicks plot.ConstantTicks
	for _, style := range styles {
		var xys plotter.XYs
		for _, k := range res.keys() {
			if values := res.series(k, m); k.label() == style.system.name && len(values) > 0 {
				xys = append(xys, plotter.XY{X: float64(k.X), Y: values.median()})
				if t := tick(float64(k.X)); !slices.Contains(xTicks, t) {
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
		points.Color, points.Shape, points.Radius = style.color, style.glyph, 3
		label := style.system.name
		if style.unreplicated {
			line.Dashes, label = []vg.Length{4, 3}, label+", unreplicated"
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

func tick(v float64) plot.Tick {
	if v >= 1000 && math.Mod(v, 1000) == 0 {
		return plot.Tick{Value: v, Label: fmt.Sprintf("%gk", v/1000)}
	}
	return plot.Tick{Value: v, Label: fmt.Sprintf("%g", v)}
}
