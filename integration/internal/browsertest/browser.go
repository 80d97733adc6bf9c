//go:build unix

package browsertest

import (
	"bufio"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/harness"
)

// Browser is a headless Chromium. A test controls it with the DevTools protocol over pipes, so it opens no port.
type Browser struct {
	to      *os.File
	from    *bufio.Reader
	session string
	sent    int
}

// Open starts Chromium with an empty page. It runs until the context ends.
func Open(ctx context.Context, t *testing.T) (*Browser, error) {
	profile, err := os.MkdirTemp("", "chromium")
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { os.RemoveAll(profile) }) // some of its processes end a little later
	in, to, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	from, out, err := os.Pipe()
	if err != nil {
		return nil, errors.Join(err, in.Close(), to.Close())
	}
	args := []string{"--headless", "--remote-debugging-pipe", "--disable-gpu", "--no-first-run", "--disable-background-networking", "--disable-component-update",
		"--disable-sync", "--disable-dev-shm-usage", "--hide-scrollbars", "--user-data-dir=" + profile}
	if os.Getuid() == 0 { // Chromium does not start as root with its sandbox
		args = append(args, "--no-sandbox")
	}
	cmd := exec.CommandContext(ctx, "chromium", args...)
	cmd.ExtraFiles = []*os.File{in, out}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	err = cmd.Start()
	err = errors.Join(err, in.Close(), out.Close())
	if err != nil {
		return nil, errors.Join(err, to.Close(), from.Close())
	}
	t.Cleanup(func() {
		_ = cmd.Wait()
		to.Close()
		from.Close()
	})
	b := &Browser{to: to, from: bufio.NewReader(from)}
	var target struct {
		ID string `json:"targetId"`
	}
	if err := b.Call("Target.createTarget", map[string]any{"url": "about:blank"}, &target); err != nil {
		return nil, err
	}
	var attached struct {
		Session string `json:"sessionId"`
	}
	err = b.Call("Target.attachToTarget", map[string]any{"targetId": target.ID, "flatten": true}, &attached)
	b.session = attached.Session
	return b, err
}

// Call calls a method of the DevTools protocol, and decodes its result unless result is nil.
func (b *Browser) Call(method string, params map[string]any, result any) error {
	b.sent++
	order := map[string]any{"id": b.sent, "method": method, "params": params}
	if b.session != "" {
		order["sessionId"] = b.session
	}
	raw, err := json.Marshal(order)
	if err != nil {
		return err
	}
	if _, err := b.to.Write(append(raw, 0)); err != nil {
		return err
	}
	for {
		raw, err := b.from.ReadBytes(0)
		if err != nil {
			return fmt.Errorf("%s: chromium has ended: %w", method, err)
		}
		var reply struct {
			ID     int             `json:"id"`
			Error  json.RawMessage `json:"error"`
			Result json.RawMessage `json:"result"`
		}
		if err := json.Unmarshal(raw[:len(raw)-1], &reply); err != nil {
			return err
		}
		switch {
		case reply.ID != b.sent: // an event
		case reply.Error != nil:
			return fmt.Errorf("%s: %s", method, reply.Error)
		case result == nil:
			return nil
		default:
			return json.Unmarshal(reply.Result, result)
		}
	}
}

// SetScreen sets the size of the window and the preferred colour scheme. A narrow window emulates a phone.
func (b *Browser) SetScreen(width, height int, scheme string) error {
	err := b.Call("Emulation.setDeviceMetricsOverride", map[string]any{"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600}, nil)
	return errors.Join(err, b.Call("Emulation.setEmulatedMedia", map[string]any{"features": []any{map[string]any{"name": "prefers-color-scheme", "value": scheme}}}, nil))
}

// Eval evaluates a JavaScript expression in the page, awaits it if it is a promise, and decodes the value unless result is nil.
func (b *Browser) Eval(expression string, result any) error {
	var reply struct {
		Exception json.RawMessage `json:"exceptionDetails"`
		Result    struct {
			Value json.RawMessage `json:"value"`
		} `json:"result"`
	}
	if err := b.Call("Runtime.evaluate", map[string]any{"expression": expression, "awaitPromise": true, "returnByValue": true}, &reply); err != nil {
		return err
	}
	if reply.Exception != nil {
		return fmt.Errorf("%.80s: %s", expression, reply.Exception)
	}
	if result == nil {
		return nil
	}
	return json.Unmarshal(reply.Result.Value, result)
}

// SaveScreenshot writes the content of the window to a PNG file.
func (b *Browser) SaveScreenshot(file string) error {
	var reply struct {
		Data string `json:"data"`
	}
	if err := b.Call("Page.captureScreenshot", map[string]any{"format": "png"}, &reply); err != nil {
		return err
	}
	raw, err := base64.StdEncoding.DecodeString(reply.Data)
	if err != nil {
		return err
	}
	return os.WriteFile(file, raw, 0o600)
}

// Visit opens a URL, and waits until the JavaScript condition ready is true there.
func (b *Browser) Visit(t *testing.T, url, ready string) {
	t.Helper()
	if err := b.Call("Page.navigate", map[string]any{"url": url}, nil); err != nil {
		t.Fatal(err)
	}
	b.Await(t, ready)
}

// Await waits until a JavaScript condition is true in the page, also across navigations.
func (b *Browser) Await(t *testing.T, expression string) {
	t.Helper()
	for end := time.Now().Add(harness.Timeout); ; {
		var yes bool
		err := b.Eval("new Promise((next) => setTimeout(next, 20)).then(() => Boolean("+expression+"))", &yes)
		if yes {
			return
		}
		if time.Now().After(end) {
			var text string
			_ = b.Eval("document.body.innerText", &text)
			t.Fatalf("%s: %v; the page shows:\n%s", expression, err, text)
		}
	}
}

// MustEval is like Eval, but fails the test on an error.
func (b *Browser) MustEval(t *testing.T, expression string, result any) {
	t.Helper()
	if err := b.Eval(expression, result); err != nil {
		t.Fatal(err)
	}
}
