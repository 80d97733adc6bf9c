package sealing

import (
	"context"
	"io"
)

// A stream asks the ring again for each piece, so its errors need the same explanation as those of a single call.

// explainWriter takes the results of seal.Sealer.Writer.
func (c *Connection) explainWriter(ctx context.Context, w io.WriteCloser, err error) (io.WriteCloser, error) {
	if err != nil {
		return nil, c.explainError(ctx, err)
	}
	return explainedWriter{conn: c, writer: w}, nil
}

// explainReader takes the results of seal.Sealer.Reader.
func (c *Connection) explainReader(ctx context.Context, r io.Reader, err error) (io.Reader, error) {
	if err != nil {
		return nil, c.explainError(ctx, err)
	}
	return explainedReader{conn: c, reader: r}, nil
}

type explainedWriter struct {
	conn   *Connection
	writer io.WriteCloser
}

func (w explainedWriter) Write(p []byte) (int, error) {
	n, err := w.writer.Write(p)
	return n, w.conn.explainError(context.Background(), err)
}

func (w explainedWriter) Close() error {
	return w.conn.explainError(context.Background(), w.writer.Close())
}

type explainedReader struct {
	conn   *Connection
	reader io.Reader
}

func (r explainedReader) Read(p []byte) (int, error) {
	n, err := r.reader.Read(p)
	if err == io.EOF {
		return n, err
	}
	return n, r.conn.explainError(context.Background(), err)
}
