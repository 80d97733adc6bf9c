package app

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

func TestStoreSetting(t *testing.T) {
	t.Parallel()
	for url, want := range map[string]string{
		"": "", "postgres://app@db.example/app?sslmode=verify-full": "", "'postgresql://app@db.example/app'\r": "",
		"app:s3cret@db.example": "write postgres://", "postgres://app:s3cret@db.example:port/app": "CLAVIGER_STORE: ",
		"postgres://app@db.example/app?password=s3cret&sslmode=all": "CLAVIGER_STORE: ",
	} {
		c := Config{Getenv: func(string) string { return url }}
		c.defaults()
		err := c.checkStore()
		if want == "" && err != nil || want != "" && (!errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "s3cret")) {
			t.Errorf("%s: %v", url, err)
		}
	}
	c := Config{Table: new(persisttest.Table), Getenv: func(string) string { return "postgres://app@db.example/app" }}
	if err := c.checkStore(); !errors.Is(err, ErrConfig) {
		t.Errorf("two databases: %v", err)
	}
}

type broken struct {
	persist.Table
	down atomic.Bool
}

func (b *broken) Head(ctx context.Context, store string, version uint64) (persist.Head, error) {
	if b.down.Load() {
		return persist.Head{}, errors.New("10.0.0.7 refuses the connection")
	}
	return b.Table.Head(ctx, store, version)
}

// TestReady: an instance that loses the database says so, in words that strangers may read, until it is back. The times are those of a bubble.
func TestReady(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		table := &broken{Table: new(persisttest.Table)}
		a := &App{Log: slog.New(slog.NewTextHandler(&log, nil)), table: table, cfg: Config{Name: "shop", NoFreshnessUnsafe: true}}
		ctx, end := context.WithCancel(t.Context())
		ended := make(chan struct{})
		go func() { a.watch(ctx); close(ended) }()
		for _, down := range []bool{false, true, true, false} {
			table.down.Store(down)
			time.Sleep(lookEvery + time.Second/10)
			if err := a.Ready(); (err != nil) != down || err != nil && strings.Contains(err.Error(), "10.0.0.7") {
				t.Errorf("the database is down: %t; the instance says: %v", down, err)
			}
		}
		end()
		<-ended
		if text := log.String(); strings.Count(text, "10.0.0.7") != 1 || strings.Count(text, "\n") != 2 {
			t.Errorf("the log has %s", text)
		}
	})
}
