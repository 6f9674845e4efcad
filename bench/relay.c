// Delays TCP traffic on loopback. Unlike netem, it needs neither root nor a kernel module.
//
// usage: relay MICROSECONDS LISTEN_PORT:TARGET_PORT...
//
// Prints "ready" once it listens. Each chunk is delayed from its own arrival, in both directions,
// so chunks overlap as on a wire. One thread sleeps until the next one is due: spinning would take
// a CPU from the servers.
#define _GNU_SOURCE
#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

enum { MAX_ROUTES = 16, MAX_ENDS = 512, MAX_QUEUED_BYTES = 8 << 20, SECOND_NS = 1000000000 };

// An empty chunk is the end of the stream.
struct chunk {
    struct chunk *next;
    int64_t due_ns;
    size_t size, sent;
    char bytes[];
};

// A socket and the chunks read from it. Ends i and i ^ 1 form one connection.
struct end {
    int fd;
    bool at_eof;
    size_t queued_bytes;
    struct chunk *first, *last;
};

static struct end ends[MAX_ENDS];
static int end_count;
static int64_t delay_ns;

static void require(bool succeeded, const char *action) {
    if (succeeded) return;
    fprintf(stderr, "relay: cannot %s: %s\n", action, strerror(errno));
    exit(1);
}

static int64_t now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (int64_t)now.tv_sec * SECOND_NS + now.tv_nsec;
}

static struct sockaddr_in loopback(uint16_t port) {
    return (struct sockaddr_in){
        .sin_family = AF_INET, .sin_port = htons(port), .sin_addr = {htonl(INADDR_LOOPBACK)}};
}

// Accepted sockets inherit these options.
static int new_socket(void) {
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    require(fd >= 0, "open a socket");
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
    return fd;
}

static void open_connection(int listener, struct sockaddr_in target) {
    int client = accept(listener, NULL, NULL);
    if (client < 0) return;
    int server = new_socket();
    if (end_count == MAX_ENDS || connect(server, (struct sockaddr *)&target, sizeof target) < 0) {
        close(client);
        close(server);
        return;
    }
    ends[end_count++] = (struct end){.fd = client};
    ends[end_count++] = (struct end){.fd = server};
}

static void drop_first(struct end *end) {
    struct chunk *chunk = end->first;
    end->first = chunk->next;
    end->queued_bytes -= chunk->size;
    free(chunk);
}

// Moves the last end into the gap.
static void close_end(struct end *end) {
    while (end->first) drop_first(end);
    close(end->fd);
    *end = ends[--end_count];
}

static void receive(struct end *end) {
    static char buffer[256 << 10];
    ssize_t result = recv(end->fd, buffer, sizeof buffer, MSG_DONTWAIT);
    if (result < 0 && errno == EAGAIN) return;
    size_t size = result < 0 ? 0 : result;
    struct chunk *chunk = malloc(sizeof *chunk + size);
    require(chunk, "allocate memory");
    *chunk = (struct chunk){.due_ns = now_ns() + delay_ns, .size = size};
    memcpy(chunk->bytes, buffer, size);
    if (end->first) end->last->next = chunk;
    else end->first = chunk;
    end->last = chunk;
    end->queued_bytes += size;
    end->at_eof = size == 0;
}

// Sends the chunks that are due. Returns whether the connection stays open.
static bool forward(struct end *from, int to, int64_t now) {
    for (struct chunk *chunk; (chunk = from->first) && chunk->due_ns <= now;) {
        if (chunk->size == 0) return false;
        ssize_t sent = send(to, chunk->bytes + chunk->sent, chunk->size - chunk->sent,
                            MSG_DONTWAIT | MSG_NOSIGNAL);
        if (sent < 0) return errno == EAGAIN;
        chunk->sent += sent;
        if (chunk->sent == chunk->size) drop_first(from);
    }
    return true;
}

// Forwards on all connections, fills `polls` for their ends, and returns how long to sleep.
static struct timespec advance(struct pollfd *polls) {
    int64_t now = now_ns();
    for (int i = end_count - 2; i >= 0; i -= 2) {
        if (!forward(&ends[i], ends[i + 1].fd, now) || !forward(&ends[i + 1], ends[i].fd, now)) {
            close_end(&ends[i + 1]);
            close_end(&ends[i]);
        }
    }
    int64_t wake_ns = now + SECOND_NS / 2;
    for (int i = 0; i < end_count; i++) {
        short events = !ends[i].at_eof && ends[i].queued_bytes < MAX_QUEUED_BYTES ? POLLIN : 0;
        struct chunk *outgoing = ends[i ^ 1].first;
        if (outgoing && outgoing->due_ns <= now) events |= POLLOUT;
        else if (outgoing && outgoing->due_ns < wake_ns) wake_ns = outgoing->due_ns;
        polls[i] = (struct pollfd){.fd = events ? ends[i].fd : -1, .events = events};
    }
    int64_t left_ns = wake_ns - now_ns();
    return (struct timespec){.tv_nsec = left_ns > 0 ? left_ns : 0};
}

static int usage(void) {
    fputs("usage: relay MICROSECONDS LISTEN_PORT:TARGET_PORT...\n", stderr);
    return 2;
}

int main(int argc, char **argv) {
    struct pollfd polls[MAX_ROUTES + MAX_ENDS];
    struct sockaddr_in targets[MAX_ROUTES];
    int routes = argc - 2;
    if (routes < 1 || routes > MAX_ROUTES || atoi(argv[1]) <= 0) return usage();
    delay_ns = atoi(argv[1]) * INT64_C(1000);
    for (int i = 0; i < routes; i++) {
        unsigned short port, target;
        if (sscanf(argv[i + 2], "%hu:%hu", &port, &target) != 2) return usage();
        struct sockaddr_in address = loopback(port);
        int fd = new_socket();
        require(bind(fd, (struct sockaddr *)&address, sizeof address) == 0, "bind");
        require(listen(fd, MAX_ENDS) == 0, "listen");
        polls[i] = (struct pollfd){.fd = fd, .events = POLLIN};
        targets[i] = loopback(target);
    }
    // By default, the kernel may add 50 microseconds to each sleep.
    prctl(PR_SET_TIMERSLACK, 1UL);
    puts("ready");
    fflush(stdout);
    for (;;) {
        struct timespec timeout = advance(polls + routes);
        require(ppoll(polls, routes + end_count, &timeout, NULL) >= 0, "poll");
        for (int i = 0; i < end_count; i++)
            if (polls[routes + i].revents & POLLIN) receive(&ends[i]);
        for (int i = 0; i < routes; i++)
            if (polls[i].revents) open_connection(polls[i].fd, targets[i]);
    }
}
