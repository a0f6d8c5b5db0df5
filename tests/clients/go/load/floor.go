package main

import (
	"crypto/rand"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

const (
	fileScheme    = "file://"
	blockSize     = 4096
	floorFileSize = 8 << 20
)

// A floor is a bare loop of synced writes, with no server and no network. Like a journal, it overwrites a zero-filled
// file with O_DIRECT and O_DSYNC, and combines the messages that became due during one write into the next.
type floor struct {
	file   *os.File
	buffer []byte // Aligned to a page.
	size   int
	queue  chan *sample
	done   chan struct{}
}

func runFloor(o *options) result {
	began := time.Now()
	buffer, err := unix.Mmap(-1, 0, floorFileSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	check(err, "allocate the buffer")
	file := openFloorFile(strings.TrimPrefix(o.url, fileScheme))
	_, err = file.WriteAt(buffer, 0)
	check(err, "zero-fill the file")
	check(file.Sync(), "sync the file")
	rand.Read(buffer[:o.window()*o.size])
	f := &floor{file: file, buffer: buffer, size: o.size, queue: make(chan *sample, o.window()), done: make(chan struct{})}
	go f.writeQueued()
	return measure(o, began, f, nil)
}

// openFloorFile returns an unlinked file. It has no O_DIRECT if the file system refuses that.
func openFloorFile(directory string) *os.File {
	created, err := os.CreateTemp(directory, "floor-")
	check(err, "create a file")
	defer os.Remove(created.Name())
	defer created.Close()
	file, err := os.OpenFile(created.Name(), os.O_WRONLY|unix.O_DSYNC|unix.O_DIRECT, 0)
	if err != nil {
		file, err = os.OpenFile(created.Name(), os.O_WRONLY|unix.O_DSYNC, 0)
	}
	check(err, "open the file")
	return file
}

func (f *floor) writeQueued() {
	defer close(f.done)
	var batch []*sample
	offset := 0
	for first := range f.queue {
		batch = append(batch[:0], first)
		for len(f.queue) > 0 && len(batch) < cap(f.queue) {
			batch = append(batch, <-f.queue)
		}
		length := (len(batch)*f.size + blockSize - 1) / blockSize * blockSize
		if offset+length > floorFileSize {
			offset = 0
		}
		_, err := f.file.WriteAt(f.buffer[:length], int64(offset))
		check(err, "write")
		offset += length
		for _, timed := range batch {
			timed.latency = time.Since(timed.intended)
		}
	}
}

func (f *floor) send(_ int, timed *sample) {
	f.queue <- timed
}

func (f *floor) flush() {
	close(f.queue)
	<-f.done
}
