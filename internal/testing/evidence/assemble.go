package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"
)

const (
	maxDownload     = 32 << 20
	downloadTimeout = time.Minute
)

var (
	errWrongHash = errors.New("the content does not have the listed SHA-256")
	errNoSource  = errors.New("no public repository has this file: take it from a copy of the collection")
)

// assembler fills a folder with the listed files.
type assembler struct {
	dir             string
	repositoriesURL string
	copyURL         string

	// The list is sorted by source, so remembering one source is enough to download each only once.
	lastSource    string
	lastDecodings [][]byte
}

func (a *assembler) verifyFile(e entry) error {
	content, err := os.ReadFile(filepath.Join(a.dir, e.File))
	if err != nil {
		return err
	}
	if !e.matches(content) {
		return errWrongHash
	}
	return nil
}

// fetchFile writes a file, if it can obtain the listed content. The next run replaces a file whose write was interrupted.
func (a *assembler) fetchFile(ctx context.Context, e entry) error {
	content, err := a.fetchContent(ctx, e)
	if err != nil {
		return err
	}
	if !e.matches(content) {
		return errWrongHash
	}
	name := filepath.Join(a.dir, e.File)
	if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
		return err
	}
	return os.WriteFile(name, content, 0o644)
}

func (a *assembler) fetchContent(ctx context.Context, e entry) ([]byte, error) {
	if a.copyURL != "" {
		return downloadFile(ctx, a.copyURL, e.File)
	}
	if e.Repository == "" {
		return nil, errNoSource
	}
	source := e.Repository + "/" + e.Commit + "/" + e.Path
	if source != a.lastSource {
		content, err := downloadFile(ctx, a.repositoriesURL, source)
		if err != nil {
			return nil, err
		}
		a.lastSource = source
		a.lastDecodings = decodeNested(content)
	}
	content, err := extractFile(e, a.lastDecodings)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", source, err)
	}
	return content, nil
}

func downloadFile(ctx context.Context, baseURL, path string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, downloadTimeout)
	defer cancel()
	address := strings.TrimSuffix(baseURL, "/") + "/" + (&url.URL{Path: path}).EscapedPath()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, address, nil)
	if err != nil {
		return nil, err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s answers with status %d", request.URL.Redacted(), response.StatusCode)
	}
	content, err := io.ReadAll(io.LimitReader(response.Body, maxDownload+1))
	if err != nil {
		return nil, fmt.Errorf("reading %s: %w", request.URL.Redacted(), err)
	}
	if len(content) > maxDownload {
		return nil, fmt.Errorf("%s is larger than %d bytes", request.URL.Redacted(), maxDownload)
	}
	return content, nil
}
