package exchange

import "context"

type failureObserverKey struct{}

// WithFailureObserver returns a context with which a client passes the error of each failed attempt to observe. It is for callers
// that share a call, and must say why they are still waiting before it has returned.
func WithFailureObserver(ctx context.Context, observe func(error)) context.Context {
	return context.WithValue(ctx, failureObserverKey{}, observe)
}

// IsObserved reports whether ctx has a failure observer.
func IsObserved(ctx context.Context) bool { return ctx.Value(failureObserverKey{}) != nil }

// FailureObserver returns the observer of ctx, or a function that does nothing.
func FailureObserver(ctx context.Context) func(error) {
	if observe, ok := ctx.Value(failureObserverKey{}).(func(error)); ok {
		return observe
	}
	return func(error) {}
}
