package main

import (
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// A pacer waits for the send times of a fixed rate.
//
// time.Sleep can be 1 ms late, and a blocking nanosleep delays the goroutines that are queued on the
// sleeping thread. A timerfd has no timer slack, and reading it through Go's poller frees the thread.
type pacer struct {
	timer    *os.File
	first    time.Time
	interval time.Duration
}

func newPacer(rate float64) *pacer {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	check(err, "create a timer")
	p := &pacer{timer: os.NewFile(uintptr(fd), "timer"), interval: time.Duration(float64(time.Second) / rate)}
	// Go's clock is read first, so that a tick never precedes its send time.
	p.first = time.Now().Add(p.interval)
	first := readClock(unix.CLOCK_MONOTONIC) + p.interval
	ticks := unix.ItimerSpec{Value: unix.NsecToTimespec(int64(first)), Interval: unix.NsecToTimespec(int64(p.interval))}
	check(unix.TimerfdSettime(fd, unix.TFD_TIMER_ABSTIME, &ticks, nil), "start the timer")
	return p
}

// await returns the intended send time of a message, once that time has come.
func (p *pacer) await(number int) time.Time {
	intended := p.first.Add(time.Duration(number) * p.interval)
	var ticks [8]byte
	for time.Until(intended) > 0 {
		_, err := p.timer.Read(ticks[:])
		check(err, "read the timer")
	}
	return intended
}
