// Package browsertest controls a headless Chromium, and bundles TypeScript for browsers and Node.
package browsertest
