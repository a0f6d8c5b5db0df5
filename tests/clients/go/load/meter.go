package main

import (
	"os"
	"runtime"
	"time"

	"golang.org/x/sys/unix"
)

// usage is the cost of the measured phase.
type usage struct {
	Seconds          float64 `json:"seconds"`
	ServerCPUSeconds float64 `json:"server_cpu_seconds"`
	ClientCPUSeconds float64 `json:"client_cpu_seconds"`
	ClientGCs        uint32  `json:"client_gcs"`
}

type meter struct {
	pids           []int
	gcs            uint32
	server, client time.Duration
	began          time.Time
}

func startMeter(pids []int) meter {
	return meter{pids: pids, gcs: gcCount(), server: cpuTime(pids...), client: cpuTime(os.Getpid()), began: time.Now()}
}

func (m meter) stop() usage {
	return usage{
		Seconds:          time.Since(m.began).Seconds(),
		ServerCPUSeconds: (cpuTime(m.pids...) - m.server).Seconds(),
		ClientCPUSeconds: (cpuTime(os.Getpid()) - m.client).Seconds(),
		ClientGCs:        gcCount() - m.gcs,
	}
}

// cpuTime includes threads that have exited.
func cpuTime(pids ...int) (total time.Duration) {
	for _, pid := range pids {
		total += readClock(int32(^pid<<3 | 2)) // The id that clock_getcpuclockid(3) returns.
	}
	return total
}

func readClock(id int32) time.Duration {
	var now unix.Timespec
	check(unix.ClockGettime(id, &now), "read a clock (has a process in -pids exited?)")
	return time.Duration(now.Nano())
}

func gcCount() uint32 {
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return stats.NumGC
}

// The collector runs when the heap has doubled, so this unused allocation makes it run less often.
var ballast []byte

// prepareHeap keeps most garbage collections and page faults out of the measured phase.
func prepareHeap(megabytes int) {
	ballast = make([]byte, megabytes<<20)
	spare := make([]byte, megabytes<<20)
	for i := 0; i < len(spare); i += os.Getpagesize() {
		spare[i] = 1
	}
	runtime.GC()
}
