package jetstream

import "sync"

// taskQueue runs functions one after another. Its goroutine ends when no
// functions are left.
type taskQueue struct {
	sync.Mutex
	tasks      []func()
	running    bool // a goroutine runs the tasks
	stopped    bool
	afterTasks func() // called after each group of tasks, or nil
}

// enqueue adds a function. If no goroutine runs the tasks, enqueue starts one
// and adds it to work.
func (t *taskQueue) enqueue(work *sync.WaitGroup, task func()) {
	t.Lock()
	defer t.Unlock()
	if t.stopped {
		return
	}
	t.tasks = append(t.tasks, task)
	if !t.running {
		t.running = true
		work.Go(t.work)
	}
}

func (t *taskQueue) work() {
	for {
		t.Lock()
		list := t.tasks
		t.tasks = nil
		if len(list) == 0 || t.stopped {
			t.running = false
			t.Unlock()
			return
		}
		t.Unlock()
		for _, task := range list {
			task()
		}
		if t.afterTasks != nil {
			t.afterTasks()
		}
	}
}

// busy reports whether a function is running or waiting.
func (t *taskQueue) busy() bool {
	t.Lock()
	defer t.Unlock()
	return t.running
}

func (t *taskQueue) stop() {
	t.Lock()
	defer t.Unlock()
	t.stopped = true
	t.tasks = nil
}
