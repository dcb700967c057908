/** The clock, threads and connections that run the client's state machine. It is not part of the API. */
package io.github.mortiselock.http;
