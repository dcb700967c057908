name: Runtimes of the SDKs
description: Install the versions of Node.js, Python, Java and Maven that the SDKs require. Debian's versions are older.
runs:
  using: composite
  steps:
    - uses: actions/setup-node@v4
      with:
        node-version: 26
    - uses: actions/setup-python@v5
      with:
        python-version: "3.15"
    - uses: actions/setup-java@v4
      with:
        distribution: temurin
        java-version: 25
    - uses: stCarolas/setup-maven@v5
      with:
        maven-version: 3.10.3
