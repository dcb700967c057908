// Package programs tests that what users wrote for the release keeps working with this build.
//
// The released tree has tests that run the programs and scripts of its documents. This package runs those tests against
// this build's servers, in two copies of that tree below .cache/programs:
//
//   - released-sdks is the released tree. It also runs the tests of the released SDKs.
//   - current-sdks has the released documents and examples, and this build's directories proto and sdk.
//
// Nothing here reads the current documents or runs the current tests of the SDKs, so both can change freely. If a
// change that docs/reference/compatibility.md allows makes a released test fail, edit the copies with
// testdata/tests.patch: apply the changelog's upgrade step to the program, or relax the expected table or message.
//
// The tests need root, the repository's history, the tools of `make tools`, and the package registries. To run a part:
//
//	make test-system RUN=TestReleasedPrograms/java/current-sdks
package programs
