//go:build ego

package daemon

// receivesSignals is false because EGo delivers none. SIGTERM ends the process at once.
const receivesSignals = false
