package integration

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
)

// browser is a Chromium that does what a test says, over the pipes of its debugging protocol. It opens no port.
type browser struct {
	to      *os.File
	from    *bufio.Reader
	session string
	sent    int
}

// openBrowser starts Chromium with an empty page, until the context ends.
func openBrowser(ctx context.Context, t *testing.T) (*browser, error) {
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
	b := &browser{to: to, from: bufio.NewReader(from)}
	var target struct {
		ID string `json:"targetId"`
	}
	if err := b.do("Target.createTarget", map[string]any{"url": "about:blank"}, &target); err != nil {
		return nil, err
	}
	var attached struct {
		Session string `json:"sessionId"`
	}
	err = b.do("Target.attachToTarget", map[string]any{"targetId": target.ID, "flatten": true}, &attached)
	b.session = attached.Session
	return b, err
}

// do gives an order and waits for its result.
func (b *browser) do(method string, params map[string]any, result any) error {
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

// size makes the window that of a phone or of a desk.
func (b *browser) size(width, height int, scheme string) error {
	err := b.do("Emulation.setDeviceMetricsOverride", map[string]any{"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600}, nil)
	return errors.Join(err, b.do("Emulation.setEmulatedMedia", map[string]any{"features": []any{map[string]any{"name": "prefers-color-scheme", "value": scheme}}}, nil))
}

// eval returns what a JavaScript expression, or its promise, gives in the page.
func (b *browser) eval(expression string, result any) error {
	var reply struct {
		Exception json.RawMessage `json:"exceptionDetails"`
		Result    struct {
			Value json.RawMessage `json:"value"`
		} `json:"result"`
	}
	if err := b.do("Runtime.evaluate", map[string]any{"expression": expression, "awaitPromise": true, "returnByValue": true}, &reply); err != nil {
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

// picture writes what the window shows into a PNG.
func (b *browser) picture(file string) error {
	var reply struct {
		Data string `json:"data"`
	}
	if err := b.do("Page.captureScreenshot", map[string]any{"format": "png"}, &reply); err != nil {
		return err
	}
	raw, err := base64.StdEncoding.DecodeString(reply.Data)
	if err != nil {
		return err
	}
	return os.WriteFile(file, raw, 0o600)
}
