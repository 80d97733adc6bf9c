package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"strings"
)

// mergedFolder is like composeFolder, with a second Compose file and the fields that version 2 has added to the lock file.
const mergedFolder = "compose-merged"

// developmentLock is the lock file of that folder after a development command has chosen other profiles.
const developmentLock = "development.lock"

// recordMergedCompose locks _compose alone, and then together with _compose-merged, which abandons a volume.
func (s *site) recordMergedCompose(dir string) error {
	if _, err := s.addComposeFiles("_compose"); err != nil {
		return err
	}
	if err := s.newPerson("alice"); err != nil {
		return err
	}
	contents, err := s.addComposeFiles("_compose-merged", "-f", "compose.yaml", "-f", "production.yaml", "--profile", "billing")
	if err != nil {
		return err
	}
	if err := s.keepDevelopmentLock(); err != nil {
		return err
	}
	// Once the data folder has a file, only the lock file keeps it out of the image.
	return errors.Join(
		os.MkdirAll(s.path("uploads"), 0o700),
		os.WriteFile(s.path("uploads/invoice.txt"), []byte("live data\n"), 0o600),
		s.keepComposeFolder(contents, dir),
	)
}

// keepDevelopmentLock writes developmentLock, and checks that it has every part of versions 2 and 3.
func (s *site) keepDevelopmentLock() error {
	production, err := os.ReadFile(s.path(lockFile))
	if err != nil {
		return err
	}
	if _, err := s.lockAsAuthor("--dev", "--profile", "billing", "--profile", "debug"); err != nil {
		return err
	}
	development, err := os.ReadFile(s.path(lockFile))
	if err != nil {
		return err
	}
	for _, key := range []string{"merged_files", "profiles", "data_folders", "service_variables", "abandoned_volumes", "chosen_in_development", "copies"} {
		if !bytes.Contains(development, []byte("\n"+key+":")) {
			return fmt.Errorf("%s lacks %s: %s", lockFile, key, development)
		}
	}
	return errors.Join(os.WriteFile(s.path(developmentLock), development, 0o600), os.WriteFile(s.path(lockFile), production, 0o600))
}

// checkDevelopmentLock expects a production check to refuse the profiles in developmentLock, until it names its own.
func (s *site) checkDevelopmentLock() error {
	if err := os.Rename(s.path(developmentLock), s.path(lockFile)); err != nil {
		return err
	}
	_, err := s.checkGuest(registry{}, nil)
	if err == nil || !strings.Contains(err.Error(), "--profile") {
		return fmt.Errorf("guest check: got the error %v, want a refusal that asks for --profile", err)
	}
	_, err = s.checkGuest(registry{}, nil, "--profile", "billing")
	return err
}
