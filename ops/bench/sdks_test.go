package main

import (
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/loadgen"
)

func TestProgramProtocol(t *testing.T) {
	p, err := startProgram(exec.Command("sh", "-c", `echo ready library 1.0; read workers ms
		printf '{"pairs":%d,"errors":%d,"seconds":2,"cpu_seconds":0.5}\n' $ms $workers`))
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	load := loadgen.Load{Workers: 3, Duration: time.Second}
	res, err := p.Run(t.Context(), "sample", load)
	if err != nil || res.Failed != 3 || p.library != "library 1.0" {
		t.Fatalf("got %v from %q, and the error %v", res, p.library, err)
	}
	s := newSample(rowNamed(t, "java").trials[0], res, resourceUsage{}, resourceUsage{})
	if s.PerSecond != 500 || s.ClientCPUPerPair != 500 {
		t.Errorf("got %+v, want 500 pairs/s at 500 µs each", s)
	}
	if _, err := p.Run(t.Context(), "sample", load); err == nil {
		t.Error("got a result from a program that has exited")
	}
}

func TestSDKsAreComparedUnderEqualLoad(t *testing.T) {
	rates := map[string]map[int]float64{
		"mortise": {1: 200, 64: 900}, "mortise-asyncio": {1: 150, 64: 1200}, "etcd": {1: 100, 64: 300},
	}
	var res result
	for _, trial := range rowNamed(t, "python").trials {
		res.Samples = append(res.Samples, sample{key: trial.key(), PerSecond: rates[trial.client][trial.x]})
	}
	table := padding.ReplaceAllString(sdkSummary(results{"python": res}), "$1$2")
	for _, want := range []string{"| 2.00 | 900 | 3.00 |", "| 1.50 | 1,200 | 4.00 |", "| | 300 | |"} {
		if !strings.Contains(table, want) {
			t.Errorf("got\n%swant the cells %s", table, want)
		}
	}
}
