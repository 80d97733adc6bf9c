package images

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
)

// ErrNotFound means that a registry does not have a tag or a digest.
var ErrNotFound = errors.New("the registry does not have it")

// stallTimeout limits a registry's silence. A whole download has no limit, because layers can be large and networks slow.
const stallTimeout = time.Minute

var (
	errPlainHTTP = errors.New("only a registry on this machine may use HTTP without TLS")
	errStalled   = errors.New("the registry has sent nothing for a minute; try again, which keeps the complete layers")
)

// PinnedDigest checks the form of an image's name. It returns the digest if the name has one, as in postgres@sha256:….
func PinnedDigest(image string) (string, error) {
	reference, err := name.ParseReference(image)
	if err != nil {
		return "", errors.New("not the name of an image; write REPOSITORY:TAG or REPOSITORY@sha256:DIGEST, with the repository in lower case")
	}
	if digest, pinned := reference.(name.Digest); pinned {
		return digest.DigestStr(), nil
	}
	return "", nil
}

// Resolve returns the digest that an image's name has now. For an image with several platforms, that is the digest of its index.
func Resolve(ctx context.Context, image string) (string, error) {
	reference, err := name.ParseReference(image)
	if err != nil {
		return "", err
	}
	if digest, pinned := reference.(name.Digest); pinned {
		return digest.DigestStr(), nil
	}
	// HEAD does not count against Docker Hub's limit on pulls, but not every registry answers it with a digest.
	if head, err := remote.Head(reference, remoteOptions(ctx)...); err == nil {
		return head.Digest.String(), nil
	}
	manifest, err := remote.Get(reference, remoteOptions(ctx)...)
	if err != nil {
		return "", explainRegistryError(reference.Context(), err)
	}
	return manifest.Digest.String(), nil
}

// remoteOptions selects the logins that Docker or Podman has stored.
func remoteOptions(ctx context.Context) []remote.Option {
	return []remote.Option{remote.WithContext(ctx), remote.WithAuthFromKeychain(logins), remote.WithTransport(registryTransport)}
}

var registryTransport = requireTLS{cancelStalled{&http.Transport{
	Proxy:                 http.ProxyFromEnvironment,
	DialContext:           (&net.Dialer{Timeout: 15 * time.Second}).DialContext,
	ForceAttemptHTTP2:     true,
	TLSHandshakeTimeout:   15 * time.Second,
	ResponseHeaderTimeout: stallTimeout,
	IdleConnTimeout:       time.Minute,
}}}

// requireTLS refuses plain HTTP except on loopback. The library falls back to it for all private addresses, which would let the
// network read the login and choose the digest of a tag.
type requireTLS struct{ next http.RoundTripper }

func (t requireTLS) RoundTrip(request *http.Request) (*http.Response, error) {
	host := request.URL.Hostname()
	local := host == "localhost" || net.ParseIP(host).IsLoopback()
	if request.URL.Scheme != "https" && !local {
		return nil, errPlainHTTP
	}
	return t.next.RoundTrip(request)
}

// cancelStalled ends a request when one read of its response takes longer than stallTimeout.
type cancelStalled struct{ next http.RoundTripper }

func (t cancelStalled) RoundTrip(request *http.Request) (*http.Response, error) {
	ctx, cancel := context.WithCancel(request.Context())
	response, err := t.next.RoundTrip(request.WithContext(ctx))
	if err != nil {
		cancel()
		return nil, err
	}
	response.Body = watchedBody{response.Body, cancel}
	return response, nil
}

type watchedBody struct {
	body   io.ReadCloser
	cancel context.CancelFunc
}

func (b watchedBody) Read(buffer []byte) (int, error) {
	timer := time.AfterFunc(stallTimeout, b.cancel)
	n, err := b.body.Read(buffer)
	if !timer.Stop() {
		return n, errStalled
	}
	return n, err
}

func (b watchedBody) Close() error {
	defer b.cancel()
	return b.body.Close()
}

func explainRegistryError(repository name.Repository, err error) error {
	registry := strings.Replace(repository.RegistryStr(), name.DefaultRegistry, "docker.io", 1)
	if refusal, ok := errors.AsType[*transport.Error](err); ok {
		switch refusal.StatusCode {
		case http.StatusUnauthorized, http.StatusForbidden:
			return fmt.Errorf("the registry needs a login with access to this image, or the name is wrong; run 'docker login %s'", registry)
		case http.StatusNotFound:
			return ErrNotFound
		case http.StatusTooManyRequests:
			return fmt.Errorf("the registry limits the number of pulls; try again later, or run 'docker login %s'", registry)
		}
	}
	if failure, ok := errors.AsType[*net.OpError](err); ok {
		return fmt.Errorf("cannot reach the registry %s: %w", registry, failure)
	}
	return fmt.Errorf("the registry %s: %w", registry, err)
}
