//go:build linux

package packages

import (
	"bytes"
	"context"
	"errors"
	"io"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/claviger/claviger"
	"github.com/claviger/claviger/integration/internal/workloadtest"
)

var errOwn = errors.New("the change has failed")

var codesOfErrors = map[error]string{
	claviger.ErrConfig: "bad_request", claviger.ErrKeyVersion: "key_version", claviger.ErrDenied: "denied",
	claviger.ErrFormat: "format", claviger.ErrForeign: "foreign", claviger.ErrDamaged: "damaged",
	claviger.ErrStale: "stale", claviger.ErrOvertaken: "overtaken", errOwn: "own",
}

// goDriver has the simulated build of the site's agent, so the same policy allows it.
type goDriver struct {
	*claviger.Keys
	passes func(step string) bool
}

func (s *site) openInGo(t testing.TB, passes func(string) bool) func([]string) reply {
	pin := s.run("claviger policy show dev/test --pin")
	variables := map[string]string{"CLAVIGER_SIM": s.getenv("CLAVIGER_SIM"), "CLAVIGER_MACHINE": "go", "CLAVIGER_SIM_KIND": "tdx"}
	g := goDriver{must(workloadtest.OpenKeys(t.Context(), pin, "test", variables))(t), passes}
	t.Cleanup(func() { _ = g.Close() })
	return func(args []string) reply {
		result, err := g.call(t.Context(), args[0], append(args[1:len(args):len(args)], "", "", ""))
		if err == nil {
			return reply{Result: result}
		}
		for known, code := range codesOfErrors {
			if errors.Is(err, known) {
				return reply{Code: code, Detail: err.Error()}
			}
		}
		return reply{Code: "unknown", Detail: err.Error()}
	}
}

func (g goDriver) call(ctx context.Context, name string, args []string) ([]byte, error) {
	first, second, third := []byte(args[0]), []byte(args[1]), []byte(args[2])
	asBytes := func(text string, err error) ([]byte, error) { return []byte(text), err }
	return map[string]func() ([]byte, error){
		"seal":          func() ([]byte, error) { return g.Seal(ctx, first, second) },
		"unseal":        func() ([]byte, error) { return g.Unseal(ctx, first, second) },
		"seal-stream":   func() ([]byte, error) { return g.sealStream(ctx, first, second) },
		"unseal-stream": func() ([]byte, error) { return g.unsealStream(ctx, first, second) },
		"outdated": func() ([]byte, error) {
			isOutdated, err := g.Outdated(ctx, first)
			return strconv.AppendBool(nil, isOutdated), err
		},
		"ready": func() ([]byte, error) { return nil, g.Ready() },
		"key": func() ([]byte, error) {
			version, _ := strconv.ParseUint(args[1], 10, 64) // the cases have only numbers
			return g.Key(ctx, args[0], version)
		},
		"token":     func() ([]byte, error) { return asBytes(g.Token(ctx, args[0], args[1], third)) },
		"sign":      func() ([]byte, error) { return asBytes(g.Sign(ctx, args[0], second)) },
		"decrypt":   func() ([]byte, error) { return g.Decrypt(ctx, args[0], second) },
		"encrypt":   func() ([]byte, error) { return g.Encrypt(ctx, args[0], second) },
		"recipient": func() ([]byte, error) { return asBytes(g.Recipient(ctx, args[0])) },
		"jwks":      func() ([]byte, error) { return g.JWKS(ctx, args[0]) },
		"read":      func() ([]byte, error) { return g.ReadState(ctx, args[0], claviger.File(args[1])) },
		"append": func() ([]byte, error) {
			return g.appendText(ctx, args[0], steppingStore{claviger.File(args[1]), g.passes}, args[2])
		},
		"append-at-once": func() ([]byte, error) { return nil, g.appendAtOnce(ctx, args[0], args[1], args[2]) },
	}[name]()
}

func (g goDriver) sealStream(ctx context.Context, data, additionalData []byte) ([]byte, error) {
	var blob bytes.Buffer
	w, err := g.Writer(ctx, &blob, additionalData)
	if err != nil {
		return nil, err
	}
	_, err = w.Write(data)
	err = errors.Join(err, w.Close())
	return blob.Bytes(), err
}

func (g goDriver) unsealStream(ctx context.Context, blob, additionalData []byte) ([]byte, error) {
	r, err := g.Reader(ctx, bytes.NewReader(blob), additionalData)
	if err != nil {
		return nil, err
	}
	return io.ReadAll(r)
}

func (g goDriver) appendText(ctx context.Context, name string, store claviger.Store, text string) ([]byte, error) {
	return g.UpdateState(ctx, name, store, func(old []byte) ([]byte, error) {
		if text == "fail" {
			return nil, errOwn
		}
		return append(old, text...), nil
	})
}

func (g goDriver) appendAtOnce(ctx context.Context, name, path, words string) error {
	var group errgroup.Group
	for word := range strings.FieldsSeq(words) {
		group.Go(func() error {
			if _, err := g.appendText(ctx, name, claviger.File(path), word+" "); !errors.Is(err, claviger.ErrOvertaken) {
				return err
			}
			return nil
		})
	}
	return group.Wait()
}

type steppingStore struct {
	claviger.Store
	passes func(step string) bool
}

func (s steppingStore) Load(ctx context.Context) ([]byte, error) {
	defer s.passes("loaded")
	return s.Store.Load(ctx)
}

func (s steppingStore) Replace(ctx context.Context, old, next []byte) (bool, error) {
	if !s.passes("replacing") {
		return false, nil
	}
	replaced, err := s.Store.Replace(ctx, old, next)
	return replaced && s.passes("replaced"), err
}
