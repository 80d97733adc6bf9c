package persist

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"sync"
	"sync/atomic"

	"github.com/claviger/claviger/enclave/persist/internal/tree"
	"github.com/claviger/claviger/internal/batch"
	"github.com/claviger/claviger/internal/durable"
)

// Map is an open store. It is safe for concurrent use: readers never wait for a writer, and writers run one at a time.
type Map struct {
	name     string
	register Register // the rollback register; may be nil
	limits   Limits
	cache    *tree.Cache
	readOnly bool
	stopped  func(error)                  // Options.Stopped, which markFailed calls; may be nil
	unlock   func() error                 // releases the file lock; nil for a store that was opened in a Table
	group    *Group                       // may be nil
	files    *fileBackend                 // nil for a store that was opened in a Table
	shared   atomic.Pointer[tableBackend] // nil while the store is in files; see Map.table
	keys     *storeKeys

	refreshes batch.Func[bool, struct{}] // see refreshIfNeeded
	commits   atomic.Uint64
	queue     commitQueue
	reads     readQueue // see confirmFiles

	writeLock chan struct{} // holds one token; receive it to lock, and send it back to unlock
	retained  retainedLock

	mu          sync.Mutex
	current     *version       // the newest confirmed state; guarded by mu
	refreshedAt Instant        // current includes all commits before this instant; guarded by mu
	readers     map[uint64]int // the number of readers that pin each version; guarded by mu
	stopErr     error          // why the Map no longer serves: ErrFailed, ErrConflict or ErrClosed; guarded by mu
}

// Create creates an empty store and opens it. It returns ErrExists if the store exists or its register is already in
// use. It never overwrites anything.
func Create(ctx context.Context, opts Options) (*Map, error) {
	if dir, ok := opts.Files.(dirFiles); ok {
		if err := durable.CheckOnDisk(string(dir)); err != nil {
			return nil, fmt.Errorf("persist: %w", err)
		}
	}
	m, err := lockStore(ctx, &opts)
	if err != nil {
		return nil, err
	}
	if err := m.createStore(ctx, &opts); err != nil {
		return nil, errors.Join(err, m.releaseResources())
	}
	const newlyCreated = true
	m.group.addMap(m, newlyCreated)
	return m, nil
}

// OpenOrCreate opens a store, or creates an empty one if the store does not exist and its register is unused. In a Table,
// several hosts may call it at the same time, and all of them get the same store.
func OpenOrCreate(ctx context.Context, opts Options) (*Map, error) {
	m, err := Open(ctx, opts)
	if !errors.Is(err, ErrNotFound) {
		return m, err
	}
	m, err = Create(ctx, opts)
	if opts.Table != nil && errors.Is(err, ErrExists) {
		// Another host may have created the store meanwhile.
		if m, openErr := Open(ctx, opts); !errors.Is(openErr, ErrNotFound) {
			return m, openErr
		}
	}
	return m, err
}

// Open opens an existing store, and discards a last version that a crash left incomplete. Pages are read on demand, so
// damage elsewhere is reported by the transaction that reads it. Open never creates a store; a missing one is
// ErrNotFound.
//
// A store in the v1 format of the first release is read completely and rewritten in the current format, which earlier
// programs refuse. A crash leaves it intact in one of the two formats.
func Open(ctx context.Context, opts Options) (*Map, error) {
	m, err := lockStore(ctx, &opts)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%w: %w", ErrNotFound, err)
	}
	if err != nil {
		return nil, err
	}
	err = m.openStore(ctx, &opts)
	if r, ok := m.register.(*headsRegister); ok && err != nil && !m.readOnly {
		// The store uses a register from Heads. Its signers may have approved a rollback to the state that was just refused.
		reopen, acceptErr := r.applyAcceptance(ctx, err)
		if reopen {
			err = m.openStore(ctx, &opts)
		} else {
			err = errors.Join(err, acceptErr)
		}
	}
	if err != nil {
		const notClean = false
		m.group.removeMap(m, notClean)
		return nil, errors.Join(withAcceptAdvice(m.register, err), m.releaseResources())
	}
	const notNewlyCreated = false
	m.group.addMap(m, notNewlyCreated)
	return m, nil
}

// Exists reports whether the file layer has files of the named store. The host controls the answer, so it proves
// nothing. Use it only to avoid a futile Open.
func Exists(files Files, name string) (bool, error) {
	_, found, err := Size(files, name)
	return found, err
}

// lockStore checks the options, and returns a Map that has no backend yet. For a store in files, it acquires the file lock.
func lockStore(ctx context.Context, opts *Options) (*Map, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if err := opts.checkAndSetDefaults(); err != nil {
		return nil, err
	}
	m := &Map{
		name:      opts.Name,
		readOnly:  opts.ReadOnly,
		register:  opts.Register,
		limits:    opts.Limits,
		cache:     opts.Cache.pages,
		stopped:   opts.Stopped,
		group:     opts.Group,
		writeLock: make(chan struct{}, 1),
		readers:   map[uint64]int{},
	}
	m.writeLock <- struct{}{} // the lock starts out free
	refreshes := &batch.Group[bool, struct{}]{
		Do:    m.refreshBatch,
		Most:  maxRefreshBatch, // transactions per refresh
		Width: maxConcurrentRefreshes,
	}
	m.refreshes = refreshes.Call
	if opts.Table != nil {
		return m, nil
	}
	unlock, err := opts.Files.Lock(opts.Name + ".lock")
	if err != nil {
		return nil, fmt.Errorf("persist: locking %q: %w", opts.Name, err)
	}
	m.unlock = unlock
	return m, nil
}

// releaseResources closes the backend, so that further reads fail, and releases the file lock.
func (m *Map) releaseResources() error {
	var errs []error
	if m.files != nil {
		errs = append(errs, m.files.close())
	}
	if m.table() != nil {
		m.table().closed.Store(true)
	}
	if m.unlock != nil {
		errs = append(errs, m.unlock())
	}
	return errors.Join(errs...)
}

func (m *Map) createStore(ctx context.Context, opts *Options) error {
	if opts.ReadOnly {
		return fmt.Errorf("%w: a new store cannot be ReadOnly", ErrOptions)
	}
	if m.register != nil {
		n, _, err := readRegister(ctx, m.register)
		if err != nil {
			return err
		}
		if n != 0 {
			return fmt.Errorf("%w: its register is at version %d; restore the store and open it", ErrExists, n)
		}
	}
	if opts.Table != nil {
		return m.createInTable(ctx, opts)
	}
	return m.createFile(ctx, opts)
}

func (m *Map) openStore(ctx context.Context, opts *Options) (err error) {
	if opts.Table != nil {
		return m.openInTable(ctx, opts)
	}
	began := Now()
	err = m.openFile(ctx, opts)
	if err == nil {
		m.recordRefresh(began)
	}
	if errors.Is(err, ErrNotFound) && m.register != nil {
		// The files are missing. If the register was ever used, the store did exist, so this is a rollback.
		n, _, readErr := readRegister(ctx, m.register)
		if readErr != nil {
			return readErr
		}
		if n != 0 {
			return fmt.Errorf("%w: its files are missing, but the register holds version %d", ErrRolledBack, n)
		}
	}
	return err
}

// table returns the Table backend, or nil while the store is in files.
func (m *Map) table() *tableBackend { return m.shared.Load() }

// Shared reports whether other processes can have the store open at the same time, because it is in a Table.
func (m *Map) Shared() bool { return m.table() != nil }

// Commits returns the number of commits that this Map has attempted. It does not include those of other processes.
func (m *Map) Commits() uint64 { return m.commits.Load() }

// Written counts the bytes of the pages that this Map has sent to its Table. Replaced pages stay there for some minutes.
func (m *Map) Written() int64 {
	if t := m.table(); t != nil {
		return t.bytesSent.Load()
	}
	return 0
}

// Close waits for the current writer, closes the files and releases the lock. Later transactions return ErrClosed, as
// do later reads in Views that are still running.
func (m *Map) Close() error {
	<-m.writeLock
	defer func() { m.writeLock <- struct{}{} }()
	m.retained.release()
	_ = m.queue.awaitAll(context.Background()) // it fails only if its context ends
	m.mu.Lock()
	previousErr := m.stopErr
	m.stopErr = ErrClosed
	newest := m.current
	m.mu.Unlock()
	if errors.Is(previousErr, ErrClosed) {
		return nil
	}
	if previousErr == nil && newest.inFile() && !m.readOnly {
		m.files.writeCloseMarker(newest)
	}
	clean := previousErr == nil
	m.group.removeMap(m, clean)
	return m.releaseResources()
}

// markFailed stops the Map: its memory and its files may now disagree.
func (m *Map) markFailed(err error) error {
	m.mu.Lock()
	first := m.stopErr == nil
	if first {
		m.stopErr = err
	}
	m.mu.Unlock()
	if first && m.stopped != nil {
		m.stopped(err)
	}
	return err
}

// currentVersion returns the newest confirmed state. If the Map has stopped, it returns the reason together with that state.
func (m *Map) currentVersion() (*version, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.current, m.stopErr
}

// refreshAndPin picks up the commits of other hosts, and returns the newest confirmed version. It keeps that version's pages
// from being reused until done is called.
func (m *Map) refreshAndPin(ctx context.Context) (v *version, done func(), err error) {
	if err := m.refreshIfNeeded(ctx, forReader); err != nil {
		return nil, nil, err
	}
	return m.pinCurrent()
}

// pinCurrent is like refreshAndPin without the refresh, so other hosts may have committed later versions.
func (m *Map) pinCurrent() (v *version, done func(), err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.stopErr != nil {
		return nil, nil, m.stopErr
	}
	v = m.current
	m.readers[v.version]++
	return v, func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.readers[v.version]--
		if m.readers[v.version] == 0 {
			delete(m.readers, v.version)
		}
	}, nil
}

// publishVersion makes a confirmed version visible, and returns the oldest version that is still being read.
func (m *Map) publishVersion(v *version) (oldest uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.current == nil || v.version > m.current.version { // a refresh may already have found a later version
		m.current = v
	}
	oldest = m.current.version
	for n := range m.readers {
		oldest = min(oldest, n)
	}
	return oldest
}

// treeAt returns the contents of a version.
func (m *Map) treeAt(v *version) *tree.Tree {
	if v.inFile() || m.table() == nil {
		return tree.Open(filePages{m.files, v.seal}, m.cache, v.root)
	}
	return tree.Open(tablePages{m.table(), v}, m.cache, v.root)
}
