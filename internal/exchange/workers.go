package exchange

import "sync/atomic"

const (
	maxIdleWorkers = 128
	stackInUse     = 8 << 10 // bytes of stack that an idle worker keeps in use; see awaitJob
)

// workerPool runs requests on long-lived goroutines. A new goroutine would start with a small stack, which the runtime would
// have to grow and copy several times during each request.
type workerPool struct {
	jobs chan *job
	idle *atomic.Int32
}

func newWorkerPool() workerPool {
	return workerPool{jobs: make(chan *job), idle: new(atomic.Int32)}
}

// submit passes a job to an idle worker, or starts a new worker if none is idle.
func (p workerPool) submit(j *job) {
	select {
	case p.jobs <- j:
	default:
		go p.runWorker(j)
	}
}

// stopIdleWorkers makes each worker exit once it is idle. The caller must not submit any more jobs.
func (p workerPool) stopIdleWorkers() { close(p.jobs) }

func (p workerPool) runWorker(j *job) {
	w := &responseWriter{header: map[string][]string{}}
	for j != nil {
		j.conn.serveJob(j, w)
		w.reset()
		if p.idle.Add(1) > maxIdleWorkers {
			p.idle.Add(-1)
			return
		}
		j = p.awaitJob()
		p.idle.Add(-1)
	}
}

// awaitJob returns the next job, or nil if the pool has stopped. It has a large stack frame on purpose, because the garbage
// collector halves a stack of which less than a quarter is in use. During a job, the handler can use that space.
//
//go:noinline
func (p workerPool) awaitJob() *job {
	j := <-p.jobs
	if j == nil { // only the last call pays for clearing the frame
		var used [stackInUse]byte
		keepOnStack(&used)
	}
	return j
}

// keepOnStack uses an array, so that the compiler cannot remove it from the caller's stack frame.
//
//go:noinline
func keepOnStack(used *[stackInUse]byte) { used[0]++ }
