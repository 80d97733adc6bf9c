package app

import (
	"context"
	"slices"
	"sync"

	"github.com/claviger/claviger/enclave/persist"
)

// Opening a map takes two round trips to the cluster, and programs ask for their maps in turn. This file opens existing maps
// concurrently, before the program asks for them.

const (
	// mapsInTurn is how many named maps a starting app opens singly. An app with so few gains nothing from opening others.
	mapsInTurn = 2
	// mapsAtOnce bounds the concurrent openings. It also bounds the maps that one call opens, of which the program may need only one.
	mapsAtOnce = 16
)

// mapsAhead chooses the maps to open ahead.
type mapsAhead struct {
	mu     sync.Mutex
	asked  int      // calls for a closed map
	closed []string // the saved stores that have not been tried
}

// nextBatch returns the stores to open together with the wanted one, which is the first. It returns each store only once, and none
// if the wanted one is not among those that list returns.
func (q *mapsAhead) nextBatch(wanted string, list func() []string) []string {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.asked++
	if q.asked == mapsInTurn+1 {
		q.closed = list()
	}
	at := slices.Index(q.closed, wanted)
	if at < 0 {
		return nil
	}
	others := slices.Delete(q.closed, at, at+1)
	count := min(len(others), mapsAtOnce-1)
	q.closed = others[count:]
	return append([]string{wanted}, others[:count]...)
}

// openAhead opens a map that a starting program asks for, together with others. It leaves nothing running when it returns.
func (ms *mapSet) openAhead(ctx context.Context, name string) {
	a := ms.app
	if name == ownMapName || a.started.Load() {
		return
	}
	s, err := ms.getStore(name)
	if err != nil {
		return
	}
	if m, _ := ms.openedParts(s); m != nil {
		return
	}
	listClosed := func() []string {
		all, _ := ms.listAllStores(ctx) // a map that is missing here opens singly
		open := ms.listOpenStores()
		return slices.DeleteFunc(all, func(storeName string) bool { return slices.Contains(open, storeName) })
	}
	ms.openIntactMaps(ctx, ms.ahead.nextBatch(a.storeNames.storeOf(name), listClosed))
}

// openIntactMaps calls openIfIntact for the app's own stores among the given ones, mapsAtOnce at a time.
func (ms *mapSet) openIntactMaps(ctx context.Context, storeNames []string) {
	names := &ms.app.storeNames
	slots := make(chan struct{}, mapsAtOnce)
	var all sync.WaitGroup
	for _, storeName := range storeNames {
		slots <- struct{}{}
		all.Go(func() {
			defer func() { <-slots }()
			if name, ok := names.mapOfStore(storeName); ok && !names.isForeignStore(ctx, storeName) {
				ms.openIfIntact(ctx, name)
			}
		})
	}
	all.Wait()
}

// openIfIntact opens a map if that needs no creation, handover, migration or acceptance. Otherwise, and after any error, the map stays
// closed, and openOnce deals with it when it is needed.
func (ms *mapSet) openIfIntact(ctx context.Context, name string) {
	s, err := ms.getStore(name)
	if err != nil {
		return
	}
	select {
	case s.openLock <- struct{}{}:
		defer func() { <-s.openLock }()
	default:
		return // another goroutine is opening it, and may wait for approvers
	}
	if m, _ := ms.openedParts(s); m != nil {
		return
	}
	o, ok := ms.optionsOfSettledMap(ctx, name)
	if !ok {
		return
	}
	m, err := persist.Open(ctx, o)
	if err != nil {
		return
	}
	ms.app.keys.history.recordOpenResult(name, nil)
	stats, err := m.Stats()
	if err != nil || stats.AcceptedFrom != 0 || ms.keepOpen(ctx, s, name, m) != nil {
		_ = m.Close() // the map keeps the mark of an acceptance until its next commit
	}
}

// optionsOfSettledMap returns the options for opening a map. It returns false if the map may have to be handed over or migrated first.
func (ms *mapSet) optionsOfSettledMap(ctx context.Context, name string) (persist.Options, bool) {
	a := ms.app
	needsHandoverFirst := !a.hasConfiguredPolicy() && a.policyKeys.Live().Disabled > 0 // see openAndPrepare
	if needsHandoverFirst || a.storeNames.chooseStoreName(ctx, name) != nil {
		return persist.Options{}, false
	}
	o, err := ms.fileOptions(name, a.policyKeys)
	if err != nil || ms.database() == nil {
		return o, err == nil
	}
	inFiles, err := storeExists(ctx, o)
	return ms.withDatabase(o), err == nil && !inFiles
}
