// Package typescript runs the TypeScript client in Node and Chromium. It calls function hosts and apps, and compares the client's
// verdicts on evidence and policies with those of the Go code. Run 'npm ci' in clients/typescript first.
package typescript
