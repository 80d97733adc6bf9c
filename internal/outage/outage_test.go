package outage

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/httpapi"
)

func TestWatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		refused, noQuorum := errors.New("refused"), api.NewProblem(api.CodeNoQuorum, "too few")
		answers := []error{nil, noQuorum, nil, refused, refused, noQuorum, nil, client.ErrOutdated, client.ErrOutdated}
		ctx, end := context.WithCancel(t.Context())
		defer end()
		var reports []string
		Watch(ctx, func(context.Context) *httpapi.Lack {
			if len(answers) == 0 {
				end()
				return nil
			}
			err := answers[0]
			answers = answers[1:]
			return OfCluster(err)
		}, func(l *httpapi.Lack) {
			if l == nil {
				l = &httpapi.Lack{Part: "nothing"}
			}
			reports = append(reports, l.Part)
		})
		if want := []string{"cluster", "quorum", "nothing"}; !slices.Equal(reports, want) {
			t.Errorf("got %v, want %v", reports, want)
		}
	})
}

func TestSilenceIsAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, end := context.WithCancel(t.Context())
		defer end()
		began := time.Now()
		Watch(ctx, func(ctx context.Context) *httpapi.Lack {
			<-ctx.Done()
			return OfCluster(ctx.Err())
		}, func(*httpapi.Lack) { end() })
		if took := time.Since(began); took != 21*time.Second {
			t.Errorf("reported after %v", took)
		}
	})
}

func TestDisk(t *testing.T) {
	dir := t.TempDir()
	if lack := Disk(dir); lack != nil {
		t.Error(lack)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("the probe has left %v, %v", left, err)
	}
	if lack := Disk(filepath.Join(dir, "gone")); lack == nil || lack.Part != httpapi.PartDisk {
		t.Errorf("a directory that is gone: %v", lack)
	}
}
