package client

import "errors"

// unknown marks an error that came after a request was sent.
type unknown struct{ error }

func (e unknown) Error() string {
	if _, said := errors.AsType[unknown](e.error); said {
		return e.error.Error()
	}
	return e.error.Error() + "; the request may have run all the same"
}

func (e unknown) Unwrap() error { return e.error }

func (e unknown) Is(target error) bool { return target == ErrUnknown }
