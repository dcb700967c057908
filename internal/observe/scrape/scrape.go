// Package scrape exports values that are read when Prometheus scrapes them, with one call for each metric.
package scrape

import (
	"reflect"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// Func is a prometheus.Collector. It also runs to describe its metrics, first when it is registered, so it must name
// the same ones in every call. It must be safe for concurrent use.
type Func func(Metrics)

// Describe implements prometheus.Collector.
func (f Func) Describe(ch chan<- *prometheus.Desc) { f(Metrics{descs: ch}) }

// Collect implements prometheus.Collector.
func (f Func) Collect(ch chan<- prometheus.Metric) { f(Metrics{samples: ch}) }

// Metrics receives the metrics of a Func. A name that ends in _total is a counter, and any other a gauge. A value is a
// number, a bool, or a time.Duration, which is exported in seconds.
type Metrics struct {
	// Prefix precedes all names.
	Prefix  string
	descs   chan<- *prometheus.Desc
	samples chan<- prometheus.Metric
}

// If returns Metrics whose series are absent unless the condition holds.
func (m Metrics) If(present bool) Metrics {
	if !present {
		m.samples = nil
	}
	return m
}

// Add exports a metric without labels.
func (m Metrics) Add(name, help string, value any) { m.Labeled(name, help)(value) }

// Labeled declares a metric, and returns the function that exports one of its series.
func (m Metrics) Labeled(name, help string, labels ...string) func(value any, labelValues ...string) {
	desc, kind := prometheus.NewDesc(m.Prefix+name, help, labels, nil), prometheus.GaugeValue
	if strings.HasSuffix(name, "_total") {
		kind = prometheus.CounterValue
	}
	if m.descs != nil {
		m.descs <- desc
	}
	return func(value any, labelValues ...string) {
		if m.samples != nil {
			m.samples <- prometheus.MustNewConstMetric(desc, kind, toFloat(value), labelValues...)
		}
	}
}

func toFloat(value any) float64 {
	switch v := value.(type) {
	case bool:
		return map[bool]float64{true: 1}[v]
	case time.Duration:
		return v.Seconds()
	}
	return reflect.ValueOf(value).Convert(reflect.TypeFor[float64]()).Float()
}
