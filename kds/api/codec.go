package api

import (
	"errors"
	"fmt"

	"github.com/claviger/claviger/internal/canonical"
	"github.com/claviger/claviger/internal/strictjson"
)

// Errors of decoding. UnmarshalCanonical and DecodeJSON check the size before they parse anything.
var (
	ErrTooLarge     = errors.New("api: value exceeds its size limit")
	ErrMalformed    = errors.New("api: malformed encoding")
	ErrNotCanonical = errors.New("api: encoding is not the canonical one")
)

// codec encodes everything that is hashed, signed or replicated. It decodes arrays of at most 1024 elements.
var codec = canonical.New(1024)

// MarshalCanonical returns the core deterministic CBOR of v (RFC 8949 section 4.2.1), the encoding of everything that is
// hashed, signed or replicated.
func MarshalCanonical(v any) ([]byte, error) {
	raw, err := codec.Marshal(v)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	return raw, nil
}

// UnmarshalCanonical reads exactly one canonical value of at most limit bytes into the pointer v. It refuses input that would not
// encode to the same bytes again. Arrays have at most 1024 elements. The errors are ErrTooLarge, ErrMalformed and ErrNotCanonical.
// Do not use v after an error.
func UnmarshalCanonical(raw []byte, limit int, v any) error {
	if len(raw) > limit {
		return fmt.Errorf("%w: %d bytes, limit %d", ErrTooLarge, len(raw), limit)
	}
	return translateCBORError(codec.Unmarshal(raw, v))
}

// UnmarshalFirst is like UnmarshalCanonical, but reads only the first of several values. It returns the remaining bytes. The limit
// applies only to that first value.
func UnmarshalFirst(raw []byte, limit int, v any) (rest []byte, err error) {
	rest, err = codec.UnmarshalFirst(raw, v)
	if err != nil {
		return rest, translateCBORError(err)
	}
	if n := len(raw) - len(rest); n > limit {
		return nil, fmt.Errorf("%w: %d bytes, limit %d", ErrTooLarge, n, limit)
	}
	return rest, nil
}

func translateCBORError(err error) error {
	if err == nil {
		return nil
	}
	if errors.Is(err, canonical.ErrEncoding) {
		return ErrNotCanonical
	}
	return fmt.Errorf("%w: %w", ErrMalformed, err)
}

// DecodeJSON reads one JSON value of at most limit bytes into v. A proxy and the server must never interpret one body differently.
// So DecodeJSON refuses unknown and duplicate keys, deep nesting and trailing data. Keys may have only a-z, 0-9 and '_', because
// encoding/json ignores case when it matches keys.
func DecodeJSON(raw []byte, limit int, v any) error {
	return decodeJSON(raw, limit, v, strictjson.Decode)
}

func decodeJSON(raw []byte, limit int, v any, decode func([]byte, int, any) error) error {
	if len(raw) > limit {
		return fmt.Errorf("%w: %d bytes, limit %d", ErrTooLarge, len(raw), limit)
	}
	if err := decode(raw, maxJSONDepth, v); err != nil {
		return fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	return nil
}
