package engine

import (
	"crypto/sha256"
	"encoding/hex"
	"os"
	"path/filepath"
	"time"

	"github.com/tetratelabs/wazero"
)

// KeptCode is the directory for Config.Code of tools on a developer's machine: below the user's cache, or none.
func KeptCode() string {
	dir, err := os.UserCacheDir()
	if err != nil {
		return ""
	}
	return filepath.Join(dir, "claviger", "engine")
}

// unusedCode is how long code stays that no engine has started from.
const unusedCode = 30 * 24 * time.Hour

// withKeptCode calls compile with wazero's cache for a module in dir, if dir is not empty. wazero writes whole files, and checks a CRC of
// the machine code. After any fault, the module's folder is removed, and compile runs without the cache.
func withKeptCode(dir string, wasm []byte, rc wazero.RuntimeConfig, compile func(wazero.RuntimeConfig) error) error {
	if dir == "" {
		return compile(rc)
	}
	id := sha256.Sum256(wasm)
	folder := filepath.Join(dir, hex.EncodeToString(id[:16]))
	if cache, err := wazero.NewCompilationCacheWithDir(folder); err != nil || compile(rc.WithCompilationCache(cache)) != nil {
		_ = os.RemoveAll(folder)
		return compile(rc)
	}
	now := time.Now()
	_ = os.Chtimes(folder, now, now)
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		if info, err := e.Info(); err == nil && now.Sub(info.ModTime()) > unusedCode {
			_ = os.RemoveAll(filepath.Join(dir, e.Name()))
		}
	}
	return nil
}
