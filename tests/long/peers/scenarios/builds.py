"""The Dockerfiles that `test_same_build.py` builds on both engines, all with one context."""

# ruff: noqa: E501 -- a line of a Dockerfile is one step

SITE = "127.0.0.1:8099"
"""Where each host serves the context's directory `site`."""

CONTEXT = r"""
umask 022
mkdir -p src/sub/deep src/empty app/a app/b site tree/etc tree/opt ignored/keep 'with space'
echo one >src/one.txt; echo two >src/two.md; echo deep >src/sub/deep/three.txt; echo dot >src/.hidden
printf '#!/bin/sh\necho run\n' >src/run.sh; chmod 4750 src/run.sh; chmod 2770 src/sub; chmod 600 src/two.md
ln -s one.txt src/link; ln -s /nowhere src/dangling; ln -s ../../.. src/sub/up; ln -s src/sub dirlink
ln -s /src/one.txt absolute; ln src/one.txt src/hard; chown 77:88 src/two.md; mkfifo src/pipe
echo a >app/a/same; echo b >app/b/same; echo é >'with space/ünï.txt'; echo x >'br[a]cket'; : >zero
echo no >ignored/file; echo yes >ignored/keep/file; echo no >src/sub/x.log
printf 'ignored\n!ignored/keep\n**/*.log\nDockerfile*\n' >.dockerignore
echo conf >tree/etc/app.conf; chmod 640 tree/etc/app.conf; chmod 700 tree/opt; ln -s ../etc tree/opt/etc
ln tree/etc/app.conf tree/opt/hard; chown -R 5:6 tree/opt
find . -exec touch -hd 2001-02-03 {} +
tar -C tree -cf a.tar .; gzip -k a.tar; bzip2 -k a.tar; cp a.tar.gz renamed.bin
echo text | gzip >plain.gz; echo no archive >fake.tar; cp a.tar.gz site/; echo page >site/page.html
find . -exec touch -hd 2001-02-03 {} +
"""
"""A script that writes the context. Times before 2020 are compared."""

SECRET = "correct horse"

CASES = {
    "configuration": r"""
        FROM bb
        MAINTAINER Example Team <team@example.com>
        ENV A=1 B="two words" C=$A
        ENV D the rest  of $A line
        ENV A=override PATH=/opt/bin:$PATH EMPTY=
        LABEL a=b "c d"="e\"f" multi="x \
          y" 'lit'='$A'
        EXPOSE 80 53/udp 8000-8002 ${A:+443}
        VOLUME /data /more
        VOLUME ["/json"]
        USER web:web
        STOPSIGNAL SIGUSR1
        HEALTHCHECK --interval=90s --timeout=1500ms --start-period=1h --retries=10 CMD test -e /é
        SHELL ["/bin/sh", "-ec"]
        CMD echo "$A" \t
        ENTRYPOINT ["/bin/env", "a\tb"]
    """,
    "inheritance": """
        FROM bb AS base
        ARG INHERITED=yes
        CMD ["base"]
        HEALTHCHECK CMD ["true"]
        WORKDIR /w
        LABEL from=base
        FROM base
        ENTRYPOINT run
        HEALTHCHECK NONE
        RUN echo "$INHERITED $PWD" >seen
    """,
    "empty_commands": """
        FROM bb
        CMD []
        ENTRYPOINT []
    """,
    "arguments": """
        # options: --build-arg GIVEN=cli --build-arg GLOBAL=g2 --build-arg HTTP_PROXY=p --label l=v
        ARG BASE=bb
        ARG GLOBAL=g1 OTHER=$BASE
        FROM ${BASE}:latest
        ARG GIVEN=default UNSET
        ARG GLOBAL
        ARG OTHER
        ARG DERIVED=${GIVEN}-x
        ARG TARGETOS
        ENV GLOBAL=env
        RUN env | grep -v -e ^HOSTNAME -e ^OTEL | sort >/env
        ARG GIVEN
        RUN ["touch", "/$GIVEN"]
    """,
    "workdir": """
        FROM bb
        WORKDIR /a/b/
        WORKDIR ../c
        USER web
        WORKDIR /a/owned/deep
        RUN touch here && echo $HOME >home && id >id && umask >umask
        WORKDIR /bin
        WORKDIR /
        USER 123:456
        WORKDIR /tmp/numeric
        RUN echo $HOME >home && id >id
    """,
    "copy": """
        FROM bb
        COPY src /dir
        COPY src/one.txt /file
        COPY src/one.txt /www
        COPY src/*.txt src/*.md /new/nested/
        COPY app/* /merged/
        COPY ["with space/", "/a b/"]
        COPY br[[]a]cket zero /
        COPY src/link absolute dirlink /links/
        COPY src/sub/ /tmp
        COPY nothing* src/one.txt /optional/
        COPY ../../src/one.txt /escaped
        WORKDIR /w
        COPY src/run.sh .
        COPY src/run.sh rel/name
        COPY src/empty /emptydir
    """,
    "dockerignore": """
        FROM scratch
        COPY . /
    """,
    "copy_over": """
        FROM bb
        RUN mkdir -p /real /d/sub && chmod 700 /d /d/sub && chown 9:9 /d /d/sub /real && ln -s /real /via \\
            && echo old >/real/target && ln -s /real/target /filelink && ln -s /made /dangling
        COPY src /d
        COPY src/one.txt /via/
        COPY src/one.txt /filelink
        COPY src/two.md /dangling
        COPY app/a /via
    """,
    "ownership": """
        FROM bb
        COPY --chown=web src /a/b/
        COPY --chown=web:root src/one.txt /c/d/file
        COPY --chown=42 --chmod=751 src /e
        COPY --chmod=0444 src/run.sh /f/
        USER web
        COPY src/two.md /g/
    """,
    "link": """
        FROM bb
        RUN mkdir -m 700 /d && touch /d/old
        COPY --link src /d
        COPY --link --chown=5:6 src/one.txt /x/y/
        COPY --link --chmod=600 src/one.txt /d/z
        RUN ls /d >/seen
    """,
    "link_over": """
        FROM bb
        RUN mkdir /real /plain && ln -s real /via && echo old >/file
        COPY --link src/one.txt /via/
        COPY --link src/one.txt /tmp/new/
        COPY --link src/one.txt /plain
        COPY --link --chown=5 src /plain
        COPY --link src/two.md /file
        COPY --link app /
    """,
    "special_files": """
        FROM bb AS a
        RUN mkdir -p /o/g /o/op && chown 0:9 /o/g && chmod 2775 /o/g && touch /o/g/f /o/op/old \\
            && mknod /o/dev c 1 5 && mkfifo /o/p && ln /o/g/f /o/h && ln -s g /o/l && chown -h 4:4 /o/l
        RUN rm -r /o/op && mkdir /o/op && touch /o/op/new && rm /o/p
        FROM a
        COPY --from=a /o /copy
        COPY --from=a --chmod=700 /o/l* /followed/
        COPY --from=a /o/l/f /o/g/sub/dir/
        COPY src /o/g/context
        WORKDIR /o/l/work
        COPY --from=a /o/?? /two/
        COPY app/a/same app/b/same /last
    """,
    "mount_points": """
        FROM bb AS a
        RUN mkdir /run /seed && echo seed >/seed/f && chmod 700 /seed && mkdir -p /var && ln -s /run /var/run
        FROM a
        RUN --mount=type=tmpfs,target=/var/run/t --mount=type=cache,target=/c,from=a,source=/seed cp /c/f /1
        RUN --mount=type=tmpfs,target=/t,size=1m cp /bin/busybox /dev/null && stat -c %a /t >/2 && ls -a / >/3
        USER web
        RUN --mount=type=cache,target=/tmp/c,uid=1000 --mount=target=/tmp/s touch /tmp/c/f && ls /tmp/s >/tmp/4
        RUN ln -s /proc/mounts /tmp/mtab && ulimit -n >/dev/null && grep CapEff /proc/self/status >/tmp/5
        USER 0
        RUN grep -e Cap -e NoNew /proc/self/status >/6 && echo name >/etc/hostname && ln -s /proc/mounts /etc/mtab
    """,
    "add": """
        FROM bb
        ADD a.tar /
        ADD a.tar.gz /gz/
        ADD a.tar.bz2 /bz2
        ADD renamed.bin plain.gz fake.tar /mixed/
        ADD --chown=web a.tar src/one.txt /owned/
        ADD src /dir
        COPY a.tar.gz /copied/
    """,
    "add_url": f"""
        FROM bb
        ADD http://{SITE}/page.html /named
        ADD http://{SITE}/a.tar.gz?x=1 /dir/
        ADD --chmod=644 --chown=web http://{SITE}/page.html /www
    """,
    "run": """
        FROM bb
        RUN mkdir -p /d/sub /gone /op && touch /d/a /d/sub/b /gone/x /op/old && ln /d/a /d/hard
        RUN rm -r /gone /d/sub/b /www/index.html && rm -r /op && mkdir /op && touch /op/new
        RUN chmod 4755 /d/a && chown 7:8 /d/sub && mkfifo /fifo && mknod /null c 1 3 && ln -s x /l
        RUN rm /l && mkdir /l && rm -r /d/sub && touch /d/sub && mv /op /moved
        RUN true
        RUN hostname >/hostname && touch /dev/shm/x && dd if=/dev/zero of=/sparse bs=1 seek=99999 count=1
        RUN --network=none ls /sys/class/net | grep -v -e tunl -e sit -e gre -e ip6 -e erspan -e vti >/links
        VOLUME /v
        RUN mkdir -p /v && touch /v/kept
    """,
    "stages": """
        # options: --target final
        FROM bb AS a
        RUN mkdir /out && echo a >/out/a && chown 3:4 /out/a && ln -s /out/a /l && chmod 750 /out
        FROM does-not-exist AS unused
        FROM a AS b
        RUN echo b >/out/b && rm /out/a && mkdir -m 711 /out/sub
        FROM scratch AS final
        COPY --from=a /out /a
        COPY --from=2 /out/* /b/
        COPY --from=a /l /resolved
        COPY --from=bb /etc/passwd /etc/
        COPY --from=a --chown=1:2 /out /chowned
        FROM bb
        RUN false
    """,
    "onbuild": """
        FROM bb AS parent
        ONBUILD COPY src/one.txt /one
        ONBUILD ARG X=1
        ONBUILD RUN cat /one >/two
        FROM parent
        RUN cat /two >/three
        ONBUILD ENV LATER=1
    """,
    "heredocs": """
        FROM bb
        ARG NAME=world
        RUN <<EOF
        echo "$NAME" >/a
        # a comment
        echo second >>/a
        EOF
        RUN <<SCRIPT
        #!/bin/awk -f
        BEGIN { print "awk" >"/b" }
        SCRIPT
        RUN cat <<A >/c && cat <<'B' >/d
        $NAME
        A
        $NAME
        B
        COPY <<one <<"two" /e/
        "$NAME" \\$NAME
        one
        $NAME
        two
        COPY --chmod=755 <<-EOF /f
        \tindented
        \tEOF
    """,
    "mounts": """
        # options: --secret id=token,src=SECRET_FILE
        FROM bb AS tools
        RUN mkdir /t && echo tool >/t/tool
        FROM bb
        RUN --mount=target=/ctx --mount=from=tools,source=/t,target=/a/b cat /ctx/zero /a/b/tool >/1
        RUN --mount=source=src/one.txt,target=/file --mount=source=src,target=/rw,rw cp /file /2 && touch /rw/x
        RUN --mount=type=cache,target=/c,uid=5,mode=0700 stat -c %u:%a /c >/3 && echo kept >/c/f
        RUN --mount=type=cache,target=/c,uid=5,mode=0700 --mount=type=tmpfs,target=/www cp /c/f /4
        RUN --mount=type=secret,id=token --mount=type=secret,id=none stat -c %n:%a:%s /run/secrets/* >/5
        RUN --mount=type=secret,id=token,target=/root/.t,uid=7,mode=0440 stat -c %u:%a /root/.t >/6
        RUN --mount=type=cache,target=/x/y/z touch /x/beside
    """,
    "contexts": """
        # options: --build-context extra=CONTEXT/app --build-context alpine=docker-image://bb
        FROM alpine
        COPY --from=extra a /a
        RUN --mount=from=extra,target=/m cp /m/b/same /b
    """,
    "escape": """
        # escape=`
        from bb
        env A=c:\\dir `
            # a comment
            B=`$literal
        run echo $A `
            >/a
    """,
}
"""By name. A first line with `# options:` has flags of the build."""
