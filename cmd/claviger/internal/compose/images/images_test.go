package images

import (
	"archive/tar"
	"bufio"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"github.com/klauspost/compress/zstd"
)

const privateKey = "-----BEGIN EC " + "PRIVATE KEY-----\r\nnot really\r\n"

type layerFile struct {
	header  tar.Header
	content string
}

func regularFile(name, content string) layerFile {
	return layerFile{tar.Header{Name: name, Size: int64(len(content))}, content}
}

func linkEntry(kind byte, name, target string) layerFile {
	return layerFile{header: tar.Header{Typeflag: kind, Name: name, Linkname: target}}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// inspectLayers builds an image from the layers and inspects it. It compresses the first layer with gzip, and the others with zstd.
func inspectLayers(t *testing.T, layers ...[]layerFile) (Findings, error) {
	image := &Image{cache: t.TempDir()}
	must(t, createCache(image.cache))
	for n, files := range layers {
		var blob bytes.Buffer
		var compressor io.WriteCloser = gzip.NewWriter(&blob)
		if n > 0 {
			encoder, err := zstd.NewWriter(&blob)
			must(t, err)
			compressor = encoder
		}
		archive := tar.NewWriter(compressor)
		for _, file := range files {
			must(t, archive.WriteHeader(&file.header))
			_, err := io.WriteString(archive, file.content)
			must(t, err)
		}
		_ = archive.Close() // fails for the files that are shorter than their headers say
		must(t, compressor.Close())
		digest, _, err := v1.SHA256(bytes.NewReader(blob.Bytes()))
		must(t, err)
		must(t, image.storeBlob(digest, &blob))
		image.layers = append(image.layers, v1.Descriptor{Digest: digest})
	}
	return image.Inspect(t.Context())
}

func TestBadLayers(t *testing.T) {
	markedLink := linkEntry(tar.TypeSymlink, "a", "b")
	markedLink.header.PAXRecords = map[string]string{"SCHILY.xattr.user.mark": "1"}
	for reason, file := range map[string]layerFile{
		`path "a/../../b" leaves`: regularFile("a/../../b", ""),
		`path "/../b" leaves`:     regularFile("/../b", ""),
		`to "../etc" leaves`:      linkEntry(tar.TypeLink, "a/b", "../etc"),
		"an extended attribute":   markedLink,
		"is too long":             regularFile(strings.Repeat("a", maxPath+1), ""),
		"more than 32 GiB":        {header: tar.Header{Name: "huge", Size: maxBytes + 1}},
		"not a valid tar":         {header: tar.Header{Name: "cut", Size: 9}},
	} {
		if _, err := inspectLayers(t, []layerFile{file}); !strings.Contains(fmt.Sprint(err), reason) {
			t.Errorf("Inspect: error = %v, want %s", err, reason)
		}
	}
}

func TestLinksAboveTheRoot(t *testing.T) {
	for _, target := range []string{"../..", "/../etc"} {
		base := []layerFile{linkEntry(tar.TypeSymlink, "./a/b", target), linkEntry(tar.TypeSymlink, "var/run", "../run"), regularFile("var/run/file", "")}
		found, err := inspectLayers(t, base)
		if err != nil || !slices.Equal(found.OutwardLinks, []string{"/a/b"}) {
			t.Errorf("a link to %s: Inspect = %q, %v; want the outward link /a/b", target, found, err)
		}
		for _, file := range []layerFile{regularFile("a/b/c/d", ""), regularFile("a/b/.wh.c", ""), linkEntry(tar.TypeLink, "c", "a/b/c")} {
			_, err := inspectLayers(t, base, []layerFile{file})
			if !strings.Contains(fmt.Sprint(err), `through the link "/a/b"`) {
				t.Errorf("with a link to %s, the entry %s: error = %v, want a refusal of the path through that link", target, file.header.Name, err)
			}
		}
		_, err = inspectLayers(t, base, []layerFile{linkEntry(tar.TypeDir, "a/b/", ""), regularFile("a/b/c", "")})
		must(t, err)
	}
}

func TestSetuidHelpersThatRemainInTheImage(t *testing.T) {
	setuid := func(name string) layerFile { return layerFile{header: tar.Header{Name: name, Mode: 0o4755}} }
	got, err := inspectLayers(t,
		[]layerFile{setuid("bin/sudo"), setuid("bin/passwd"), setuid("deleted/doas"), setuid("replaced/sudo"), regularFile("etc/pam.d/sudo", "")},
		[]layerFile{regularFile(".wh.deleted", ""), regularFile("replaced/sudo", "")})
	must(t, err)
	if want := []string{"/bin/sudo"}; !slices.Equal(got.SetuidHelpers, want) {
		t.Errorf("setuid helpers = %q, want %q", got.SetuidHelpers, want)
	}
}

func TestPrivateKeysThatRemainInTheImage(t *testing.T) {
	got, err := inspectLayers(t, []layerFile{
		regularFile("./deleted", privateKey), regularFile("deleted-not", privateKey), linkEntry(tar.TypeLink, "linked", "deleted"),
		regularFile("replaced", privateKey), regularFile("opaque/old", privateKey), regularFile("library.so", "\x00"+privateKey),
		regularFile("across-chunks", strings.Repeat("a", 64<<10-9)+privateKey), regularFile("/store.p12", "\x00"),
		linkEntry(tar.TypeSymlink, "var/run", "../run"), linkEntry(tar.TypeSymlink, "log", "/dev/stdout"), regularFile("..data", ""),
	}, []layerFile{
		regularFile(".wh.deleted", ""), regularFile("replaced", "text"), regularFile("opaque/new", privateKey), regularFile("opaque/.wh..wh..opq", ""),
	})
	want := []string{"/across-chunks", "/deleted-not", "/linked", "/opaque/new", "/store.p12"}
	if err != nil || !slices.Equal(got.PrivateKeys, want) {
		t.Errorf("Inspect = %q, %v; want the private keys %q", got, err, want)
	}
}

func TestManifestsAreBounded(t *testing.T) {
	config := v1.Descriptor{MediaType: types.OCIConfigJSON}
	large := v1.Descriptor{MediaType: types.OCILayer, Size: maxBytes}
	for reason, manifest := range map[string]manifestOrIndex{
		"not a container image": {},
		"256 layers":            {Config: config, Layers: make([]v1.Descriptor, maxLayers+1)},
		"32 GiB":                {Config: config, Layers: []v1.Descriptor{large, large}},
		"unsupported type":      {Config: config, Layers: []v1.Descriptor{{MediaType: types.DockerForeignLayer}}},
	} {
		if err := manifest.check(); !strings.Contains(fmt.Sprint(err), reason) {
			t.Errorf("checking the manifest: error = %v, want %s", err, reason)
		}
	}
}

func TestOnlyLoopbackMayUsePlainHTTP(t *testing.T) {
	withoutNetwork := requireTLS{http.NewFileTransportFS(fstest.MapFS{})}
	for url, refused := range map[string]bool{"http://192.0.2.1/v2/": true, "https://192.0.2.1/v2/": false, "http://localhost:1/v2/": false} {
		response, err := withoutNetwork.RoundTrip(httptest.NewRequest(http.MethodGet, url, nil))
		if errors.Is(err, errPlainHTTP) != refused {
			t.Errorf("GET %s: error = %v, want a refusal of plain HTTP: %t", url, err, refused)
		}
		if response != nil {
			response.Body.Close()
		}
	}
}

func TestASlowDownloadContinuesAndAStalledOneEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := net.Pipe()
		defer server.Close()
		go func() {
			_, _ = http.ReadRequest(bufio.NewReader(server))
			fmt.Fprint(server, "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n")
			for range 3 {
				time.Sleep(stallTimeout - time.Second)
				fmt.Fprint(server, "a")
			}
		}()
		dial := func(context.Context, string, string) (net.Conn, error) { return client, nil }
		overPipe := http.Client{Transport: cancelStalled{&http.Transport{DialContext: dial}}}
		response, err := overPipe.Get("http://localhost/")
		must(t, err)
		defer response.Body.Close()
		received, err := io.ReadAll(response.Body)
		if string(received) != "aaa" || !errors.Is(err, errStalled) {
			t.Errorf("the download returned %q, %v; want aaa and errStalled", received, err)
		}
	})
}
