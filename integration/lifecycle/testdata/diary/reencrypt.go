package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/claviger/claviger/enclave/app"
)

func init() { topics["reencrypt"], topics["moved"] = topic(reencrypt), topic(moved) }

// reencrypt writes all entries under the newest version, and returns its number.
func reencrypt(ctx context.Context, tx *app.Tx, _ string) (string, error) {
	texts, err := read(ctx, tx, "")
	if err != nil {
		return "", err
	}
	_, newest, err := diary.KeyVersions(ctx, keyName)
	if err != nil {
		return "", err
	}
	c, err := cipherOf(diary.KeyAt(ctx, keyName, keyPurpose, newest))
	if err != nil {
		return "", err
	}
	for i, text := range strings.Fields(texts) {
		if err := put(ctx, tx, c, fmt.Sprint(i), text); err != nil {
			return "", err
		}
	}
	return fmt.Sprint(newest), nil
}

// moved tells the cluster about the version that reencrypt has returned. It is a letter of its own, because the entries must be stored first.
func moved(ctx context.Context, _ *app.Tx, body string) (string, error) {
	version, err := strconv.ParseUint(body, 10, 64)
	if err != nil {
		return "", err
	}
	return "", errors.Join(diary.MoveKey(ctx, keyName, version), diary.MoveSealed(ctx, version))
}
