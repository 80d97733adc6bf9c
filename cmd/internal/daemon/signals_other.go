//go:build !ego

package daemon

const receivesSignals = true
