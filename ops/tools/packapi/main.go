// Command packapi converts the output of `apidiff -w` into a baseline of the Go API:
//
//	packapi SRC DST
//
// It drops the source positions, which contain absolute paths and change with unrelated edits, and compresses the rest.
// It is in the module that pins apidiff, because the format of export data depends on the version of x/tools.
package main

import (
	"bytes"
	"compress/gzip"
	"errors"
	"go/token"
	"go/types"
	"io"
	"log"
	"os"
	"strings"

	"golang.org/x/tools/go/gcexportdata"
)

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: packapi SRC DST")
	}
	if err := pack(os.Args[1], os.Args[2]); err != nil {
		log.Fatal(err)
	}
}

func pack(src, dst string) error {
	data, err := os.ReadFile(src)
	if err != nil {
		return err
	}
	path, export, _ := strings.Cut(string(data), "\n") // apidiff puts the import path on the first line
	pkg, err := gcexportdata.Read(strings.NewReader(export), token.NewFileSet(), map[string]*types.Package{}, path)
	if err != nil {
		return err
	}
	var packed bytes.Buffer
	w := gzip.NewWriter(&packed)
	_, err = io.WriteString(w, path+"\n")
	if err := errors.Join(err, gcexportdata.Write(w, nil, pkg), w.Close()); err != nil {
		return err
	}
	return os.WriteFile(dst, packed.Bytes(), 0o644)
}
