package apptest

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/webhost/client"
)

// A request to a Door without a target blocks until a target is set or the request is cancelled.
func TestDoorHoldsRequestsUntilItHasATarget(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		one, two := &Running{App: &app.App{URL: "one"}}, &Running{App: &app.App{URL: "two"}}
		d := NewDoor(nil)
		for _, to := range []*Running{one, two} {
			found := make(chan string)
			go func() {
				way, err := d.awaitNextTarget(t.Context())
				if err != nil {
					t.Error(err)
				}
				found <- way.URL
			}()
			synctest.Wait()
			d.Lead(to)
			if url := <-found; url != to.App.URL+"/enclave" {
				t.Errorf("target URL = %s, want one below %s", url, to.App.URL)
			}
			d.Lead(to) // again
			d.Lead(nil)
			d.Lead(nil)
			gone, cancel := context.WithCancel(t.Context())
			cancel()
			if _, err := d.awaitNextTarget(gone); !errors.Is(err, context.Canceled) {
				t.Errorf("a cancelled request without a target = %v, want context.Canceled", err)
			}
		}
	})
}

// A client program has only the cluster file and the policy that it trusts. It keeps its sender key in a file, so the app recognises it in a
// second run.
func TestClientOpenKeepsItsSenderAcrossRuns(t *testing.T) {
	t.Parallel()
	site, dir := New(t), t.TempDir()
	cfg := app.Config{Name: "greeter", Topics: map[string]app.Topic{"greet": {Handle: func(_ context.Context, tx *app.Tx, l *app.Letter) error {
		before, _, err := tx.Get(l.Sender.Bytes())
		if err != nil {
			return err
		}
		return errors.Join(tx.Put(l.Sender.Bytes(), l.Body), tx.Answer(l, append([]byte("before you said "), before...)))
	}}}}
	bound := site.Policy(cfg)
	cfg.Policy = bound.Constraint()
	running := site.Machine("m").Start(cfg)
	cluster := filepath.Join(dir, "cluster.json")
	if err := os.WriteFile(cluster, site.ClusterFile(), 0o600); err != nil {
		t.Fatal(err)
	}
	options := client.Options{
		Cluster: cluster, URL: running.App.URL, App: "greeter", Policy: bound.Constraint(), Sender: filepath.Join(dir, "me"), Root: site.world.Root(),
	}
	for _, turn := range [][2]string{{"one", "before you said "}, {"two", "before you said one"}} { // each as a program of its own
		c, err := client.Open(t.Context(), options)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := c.Call(t.Context(), "greet", []byte(turn[0])); err != nil || string(got) != turn[1] {
			t.Errorf("%q, %v; want %q", got, err, turn[1])
		}
	}

	for name, change := range map[string]func(*client.Options){
		"no policy to trust": func(o *client.Options) { o.Policy = "" },
		"no constraint":      func(o *client.Options) { o.Policy = "anybody" },
		"no address":         func(o *client.Options) { o.URL = "" },
		"no name":            func(o *client.Options) { o.App = "" },
		"no sender's key":    func(o *client.Options) { o.Sender = cluster },
	} {
		o := options
		change(&o)
		if c, err := client.Open(t.Context(), o); c != nil || !errors.Is(err, client.ErrConfig) {
			t.Errorf("%s: Open = %v, want ErrConfig and no client", name, err)
		}
	}

	// Only the trusted code can open a message, whatever app answers at the address.
	options.Policy, options.Sender = site.Policy().Constraint(), ""
	c, err := client.Open(t.Context(), options)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := c.Call(t.Context(), "greet", []byte("secret")); got != nil || !errors.Is(err, client.ErrUnknown) {
		t.Errorf("an app that the client does not trust: %q, %v", got, err)
	}
}
