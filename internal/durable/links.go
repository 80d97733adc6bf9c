package durable

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// maxLinks is how many symbolic links may follow each other, as in Linux.
const maxLinks = 40

// FollowLinks returns the file that a symbolic link leads to, which need not exist yet. It returns any other name unchanged.
// Call it before [Replace] if a user has chosen the name, because replacing a link would leave its target outdated.
func FollowLinks(name string) (string, error) {
	for range maxLinks {
		info, err := os.Lstat(name)
		if errors.Is(err, fs.ErrNotExist) {
			return name, nil
		}
		if err != nil {
			return "", err
		}
		if info.Mode()&fs.ModeSymlink == 0 {
			return name, nil
		}
		target, err := os.Readlink(name)
		if err != nil {
			return "", err
		}
		if !filepath.IsAbs(target) {
			linkDir, _ := filepath.Split(name)
			target = linkDir + target // filepath.Join would resolve ".." without regard to linked directories
		}
		dir, base := filepath.Split(target)
		dir, err = filepath.EvalSymlinks(dir)
		if err != nil {
			return "", fmt.Errorf("following the symbolic link %s: %w", name, err)
		}
		name = filepath.Join(dir, base)
	}
	return "", fmt.Errorf("%s: too many levels of symbolic links", name)
}
