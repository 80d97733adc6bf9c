package main

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/raftstore/archive/file"
)

func TestArchivesOfTheOtherKindStayReadable(t *testing.T) {
	for before, after := range map[string]string{kindBolt: kindFile, kindFile: kindBolt} {
		data, address := startServer(t, before)
		a := createArchive(t, address, archiveName(1))
		appendRecord(t, a, "one")
		if err := a.Close(); err != nil {
			t.Fatal(err)
		}
		archives := (&Config{Data: data, Archive: after}).backend(t.Context(), slog.New(slog.DiscardHandler))
		got := ""
		for record, err := range archives.Records(t.Context(), archiveName(1)) {
			if err != nil {
				t.Fatal(err)
			}
			got += string(record)
		}
		if got != "one" {
			t.Errorf("after a change from %s to %s the archive has %q, want one", before, after, got)
		}
	}
}

func TestDefaultArchiveWaitsForSpaceUntilTheServerStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &Config{Listen: "127.0.0.1:0", Data: "data"}
		if err := c.Resolve(t.TempDir()); err != nil {
			t.Fatal(err)
		}
		const untilStop = 90 * time.Second
		ctx, cancel := context.WithTimeout(t.Context(), untilStop)
		defer cancel()
		var log strings.Builder
		archive, err := c.backend(ctx, slog.New(slog.NewTextHandler(&log, nil))).Create(archiveName(1))
		if err != nil {
			t.Fatal(err)
		}
		defer archive.Close()
		began := time.Now()
		for retry := true; retry; {
			retry = archive.(*file.Archive).OnFull(1)
		}
		if time.Since(began) != untilStop || strings.Count(log.String(), "the disk is full") != 2 {
			t.Errorf("the write waited for %v:\n%s; want 90 seconds and two warnings", time.Since(began), &log)
		}
	})
}
