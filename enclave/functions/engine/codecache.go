package engine

import (
	"crypto/sha256"
	"encoding/hex"
	"os"
	"path/filepath"
	"time"

	"github.com/tetratelabs/wazero"
)

// KeptCode returns the value of Config.Code for tools on a developer's machine. It is a directory in the user's cache
// directory, or the empty string if the user has none.
func KeptCode() string {
	dir, err := os.UserCacheDir()
	if err != nil {
		return ""
	}
	return filepath.Join(dir, "claviger", "engine")
}

// codeCacheMaxAge is how long unused machine code stays in the cache.
const codeCacheMaxAge = 30 * 24 * time.Hour

// withCodeCache calls compile with a runtime configuration that caches the module's machine code in a subfolder of dir. If
// dir is empty, nothing is cached. wazero writes whole files, and checks a CRC of the machine code. After any failure,
// withCodeCache removes the module's folder and calls compile without the cache.
func withCodeCache(dir string, wasm []byte, rc wazero.RuntimeConfig, compile func(wazero.RuntimeConfig) error) error {
	if dir == "" {
		return compile(rc)
	}
	id := sha256.Sum256(wasm)
	folder := filepath.Join(dir, hex.EncodeToString(id[:16]))
	cache, err := wazero.NewCompilationCacheWithDir(folder)
	if err != nil || compile(rc.WithCompilationCache(cache)) != nil {
		_ = os.RemoveAll(folder)
		return compile(rc)
	}

	// Mark this module's folder as used, and remove the folders that have expired.
	now := time.Now()
	_ = os.Chtimes(folder, now, now)
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		if info, err := e.Info(); err == nil && now.Sub(info.ModTime()) > codeCacheMaxAge {
			_ = os.RemoveAll(filepath.Join(dir, e.Name()))
		}
	}
	return nil
}
