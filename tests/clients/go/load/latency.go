package main

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// A sample is one send. Both durations start at the intended send time.
type sample struct {
	number   int
	intended time.Time
	lateness time.Duration // Until the call of SendAsync.
	latency  time.Duration // Until the receipt.
}

type latencies struct {
	P50         float64    `json:"p50_ms"`
	P99         float64    `json:"p99_ms"`
	P999        float64    `json:"p999_ms"`
	Max         float64    `json:"max_ms"`
	LatenessP99 float64    `json:"lateness_p99_ms"`
	Slowest     []slowSend `json:"slowest,omitempty"`
}

type slowSend struct {
	Number   int     `json:"number"`
	Intended string  `json:"at"`
	Latency  float64 `json:"ms"`
	Lateness float64 `json:"lateness_ms"`
}

func milliseconds(d time.Duration) float64 {
	return float64(d.Microseconds()) / 1e3
}

// summarize reorders the samples. It lists the slowest sends in the order in which they were sent.
func summarize(samples []sample, slowest int) *latencies {
	quantile := func(q float64) sample { return samples[int(math.Ceil(q*float64(len(samples))))-1] }
	slices.SortFunc(samples, func(a, b sample) int { return cmp.Compare(a.lateness, b.lateness) })
	lateness := quantile(0.99).lateness
	slices.SortFunc(samples, func(a, b sample) int { return cmp.Compare(a.latency, b.latency) })
	summary := &latencies{
		P50:         milliseconds(quantile(0.5).latency),
		P99:         milliseconds(quantile(0.99).latency),
		P999:        milliseconds(quantile(0.999).latency),
		Max:         milliseconds(quantile(1).latency),
		LatenessP99: milliseconds(lateness),
	}
	tail := samples[max(0, len(samples)-slowest):]
	slices.SortFunc(tail, func(a, b sample) int { return cmp.Compare(a.number, b.number) })
	for _, s := range tail {
		at := s.intended.UTC().Format("2006-01-02T15:04:05.000000Z")
		summary.Slowest = append(summary.Slowest, slowSend{s.number, at, milliseconds(s.latency), milliseconds(s.lateness)})
	}
	return summary
}
