// Stands in for every program in compare.py: writes how it was started to /started/PID, and waits. Each record is a
// letter for its kind, a text, and a zero byte.
#include <stdio.h>
#include <sys/stat.h>
#include <unistd.h>

int main(int count, char **arguments, char **environment) {
    char draft[32], path[32], directory[4096];
    gid_t groups[64];
    sprintf(draft, "/started/.%d", getpid());
    sprintf(path, "/started/%d", getpid());
    FILE *out = fopen(draft, "w");
    if (!out) return 1;
    for (int at = 0; at < count; at++) fprintf(out, "a%d %s%c", at, arguments[at], 0);
    while (*environment) fprintf(out, "e%s%c", *environment++, 0);
    for (int at = getgroups(64, groups); at > 0; at--) fprintf(out, "g%d%c", groups[at - 1], 0);
    fprintf(out, "u%d:%d%cm%o%cd%s", getuid(), getgid(), 0, umask(0), 0, getcwd(directory, sizeof directory));
    fclose(out);
    rename(draft, path);
    pause();
}
